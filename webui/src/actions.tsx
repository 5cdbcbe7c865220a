// Buttons that break and mend nodes: all of them for the cluster of this machine, some on a node's own page.
import "./actions.css";
import { signal } from "@preact/signals";
import { Live, SILENT_MS, type Ask, type Told } from "./live";
import type { Part } from "./parts";
import { connect } from "./server";
import { film, live, t, watch } from "./state";

const GONE = "The server of this page does not answer. Start it with paxoscluster page, and open the address that it prints.";
const AGAIN_MS = 1000;

const troubles = signal<Record<string, string>>({}); // by node
const said = signal("");
let give: (order: string, node: number) => void;

/** Show the cluster. Returns what ends that. */
export function openCluster(): () => void {
  const waiting = new Map<number, (told: Told | null) => void>(); // by number: a late answer is none to the next question
  let server: ReturnType<typeof connect>, again = 0, asked = 0;
  const ask: Ask = (place, after) => new Promise((done, fail) => {
    const number = ++asked;
    waiting.set(number, (told) => (told ? done(told) : fail(new Error("nobody listens there"))));
    setTimeout(() => { waiting.delete(number); fail(new DOMException("", "TimeoutError")); }, SILENT_MS);
    server.tell({ ask: Number(place), after, number });
  });
  const leave = () => { live.value?.close(); live.value = film.value = null; };
  const begin = () => {
    let why = GONE;
    server = connect("cluster", (told) => {
      if (!told) { leave(); said.value = why; again = setTimeout(begin, AGAIN_MS); return; }
      if (told.film) { said.value = ""; watch(new Live(told.film, ask)); }
      if (told.troubles) troubles.value = told.troubles;
      if (told.number) waiting.get(told.number)?.(told.told);
      if (told.error) said.value = why = told.error;
    });
  };
  give = (order, node) => { said.value = ""; server.tell({ order, node }); };
  begin();
  return () => { clearTimeout(again); server.close(); leave(); };
}

type Order = readonly [order: string, words: string];
const FEW: Order[] = [["cut", "Cut off"], ["slow", "Slow"]], ALL: Order[] = [["kill", "Kill"], ["freeze", "Freeze"], ...FEW];
const STATES: Record<string, string> = { kill: "is dead", freeze: "is frozen", cut: "is cut off from the others", slow: "sends everything 100 ms late", busy: "one moment …" };

function Rows(props: { troubles: Record<string, string>; can: (node: number) => Order[]; give: (order: string, node: number) => void }) {
  return (
    <section class="orders" aria-label="Break nodes, and mend them">
      {film.value!.file.nodes.map((node) => {
        const trouble = props.troubles[node], button = ([order, text]: Order) => ( // it goes when it is pressed, so its row keeps the focus
          <button aria-label={`${text} node ${node}`} onClick={(event) => { event.currentTarget.parentElement!.focus(); props.give(order, node); }}>{text}</button>);
        return <p role="group" aria-label={`Node ${node}`} tabIndex={-1}><b class={`n${node}`}>{node}</b>{trouble ? <><span class={trouble}>{STATES[trouble]}</span>{trouble !== "busy" && button(["mend", "Mend"])}</> : props.can(node).map(button)}</p>;
      })}
      <p class="fault" role="alert">{said.value}</p>
    </section>
  );
}

export const Orders = () => <Rows troubles={troubles.value} can={() => ALL} give={give} />;

/** Give a node an order. Returns what is wrong; "": it is done. */
async function press(url: string, node: number, order: string): Promise<string> {
  try {
    const answer = await fetch(`${url}/${order}`, { method: "POST" });
    return answer.ok ? "" : await answer.text();
  } catch {
    return `Node ${node} does not answer.`;
  }
}

/** On the page of `paxosctl live`: what a node can do to its messages, and a leader to itself. */
export function OwnOrders() {
  const { file } = film.value!, lead = film.value!.leader(t.value);
  return <Rows troubles={live.value!.troubles.value} can={(node) => (node === lead && !file.leaderless ? [...FEW, ["resign", "Let another one lead"]] : FEW)}
    give={async (order, node) => { said.value = ""; said.value = await press(file.live![node]!, node, order); }} />;
}

/** What stands here as long as there is no film. */
export const Waiting = () => <p class="loading">{said.value || "Asking the nodes …"}</p>;

export const cluster: Part = { title: "Cluster", open: openCluster, Start: Waiting, Side: Orders };
