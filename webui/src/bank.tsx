// Three clients of the bank, beside the buttons that break it.
import "./bank.css";
import { signal } from "@preact/signals";
import { openCluster, Orders, Waiting } from "./actions";
import type { Part } from "./parts";
import { connect } from "./server";

type Outcome = "waiting" | "done" | "refused" | "unknown";
interface Answer { number: number; outcome: Outcome; text: string; balances: Record<string, number> }
interface Call { what: string; begun: number; took: number; outcome: Outcome; text: string }
interface Client { verb: string; amount: string; account: string; to: string; repeats: boolean; isBusy: boolean; calls: Call[] /* newest first */ }

const VERBS = ["deposit", "withdraw", "transfer"], ACCOUNTS = ["1", "2", "3"], CALLS_KEPT = 3;
const PAUSE_MS = 300; // between two calls of a client that repeats them
const MARKS: Record<Outcome, string> = { waiting: "…", done: "✓", refused: "✗", unknown: "?" };

const idle = { repeats: false, isBusy: false, calls: [] };
const clients = signal<Client[]>([
  { verb: "deposit", amount: "100", account: "1", to: "2", ...idle },
  { verb: "transfer", amount: "10", account: "1", to: "2", ...idle },
  { verb: "transfer", amount: "5", account: "2", to: "3", ...idle },
]);
const balances = signal<Record<string, number>>({});
const now = signal(0); // for those who wait
const said = signal("");

let clerk: ReturnType<typeof connect>, numbers = 0, isCounting = false, isOld = false;
const answered = new Map<number, (answer: Answer) => void>();

const change = (client: number, what: Partial<Client>) => { clients.value = clients.value.map((one, i) => (i === client ? { ...one, ...what } : one)); };
const long = (ms: number) => (ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`);
const sleep = (ms: number) => new Promise((done) => setTimeout(done, ms));

function ask(client: number, words: string): Promise<Answer> {
  clerk.tell({ client, number: ++numbers, words });
  return new Promise((done) => answered.set(numbers, done));
}

/** Let a client ask for all balances, until nothing was answered meanwhile. */
async function count(client: number): Promise<void> {
  isOld = true;
  if (isCounting) return;
  isCounting = true;
  while (isOld) {
    isOld = false;
    const told = await Promise.all(ACCOUNTS.map((account) => ask(client, `balance ${account}`)));
    if (!isOld) balances.value = Object.assign({}, ...told.map((answer) => answer.balances));
  }
  isCounting = false;
}

async function send(client: number): Promise<void> {
  do {
    const { verb, account, to, amount, calls } = clients.value[client]!, isTransfer = verb === "transfer";
    const what = `${verb} ${amount} ${verb === "deposit" ? "into" : "from"} ${account}${isTransfer ? ` to ${to}` : ""}`;
    const call: Call = { what, begun: performance.now(), took: 0, outcome: "waiting", text: "" };
    change(client, { isBusy: true, calls: [call, ...calls].slice(0, CALLS_KEPT) });
    const { outcome, text } = await ask(client, `${verb} ${account} ${isTransfer ? to : ""} ${amount}`);
    change(client, { calls: [{ ...call, outcome, text, took: performance.now() - call.begun }, ...calls].slice(0, CALLS_KEPT) });
    void count(client);
    if (clients.value[client]!.repeats) await sleep(PAUSE_MS);
  } while (clients.value[client]!.repeats);
  change(client, { isBusy: false });
}

function open(): () => void {
  const close = openCluster(), timer = setInterval(() => { now.value = performance.now(); }, 100);
  clients.value = clients.value.map((client) => ({ ...client, ...idle }));
  isCounting = false; said.value = "";
  clerk = connect("bank", (told) => {
    if (told?.clients) void count(0);
    if (told?.number) { answered.get(told.number)?.(told); answered.delete(told.number); }
    if (told?.error) said.value = told.error;
  });
  return () => { clearInterval(timer); clerk.close(); close(); };
}

function Choice(props: { label: string; value: string; options: string[]; onChange: (value: string) => void }) {
  return <select aria-label={props.label} value={props.value} onChange={(event) => props.onChange(event.currentTarget.value)}>{props.options.map((option) => <option>{option}</option>)}</select>;
}

function Counter({ number }: { number: number }) {
  const client = clients.value[number]!, { verb, calls } = client;
  const choice = (name: "verb" | "account" | "to", label: string, options: string[]) => <Choice label={label} value={client[name]} options={options} onChange={(value) => change(number, { [name]: value })} />;
  return (
    <form aria-label={`Client ${number + 1}`} onSubmit={(event) => { event.preventDefault(); void send(number); }}>
      <p>
        <b>Client {number + 1}</b> {choice("verb", "What", VERBS)}
        <input aria-label="Amount" inputMode="numeric" value={client.amount} onInput={(event) => change(number, { amount: event.currentTarget.value })} />
        {verb === "deposit" ? "into" : "from"} {choice("account", "Account", ACCOUNTS)} {verb === "transfer" && <>to {choice("to", "To account", ACCOUNTS)}</>}
        <button disabled={client.isBusy}>Send</button>
        <label><input type="checkbox" checked={client.repeats} onChange={(event) => change(number, { repeats: event.currentTarget.checked })} /> repeat</label>
      </p>
      <ol aria-live={client.repeats ? "off" : "polite"}>{calls.map(({ what, outcome, text, begun, took }) => (
        <li class={outcome}><i>{MARKS[outcome]}</i><em>{what}</em><span>{text.replace(/\d{4,}/g, (amount) => Number(amount).toLocaleString("en")) || "waits for an answer"}</span><time>{long(outcome === "waiting" ? Math.max(0, now.value - begun) : took)}</time></li>
      ))}</ol>
    </form>
  );
}

function Bank() {
  if (said.value) return <p class="quiet">{said.value}</p>;
  const held = Object.values(balances.value), isStill = clients.value.every(({ calls }) => calls[0]?.outcome !== "waiting");
  return (
    <>
      <dl>{ACCOUNTS.map((account) => <div><dt>Account {account}</dt><dd>{balances.value[account]?.toLocaleString("en") ?? "–"}</dd></div>)}
        <div class="sum"><dt>together</dt><dd>{isStill && held.length ? held.reduce((sum, one) => sum + one).toLocaleString("en") : "…"}</dd></div></dl>
      {clients.value.map((_, number) => <Counter number={number} />)}
    </>
  );
}

export const bank: Part = { title: "Bank", open, Start: Waiting, Side: Orders, Middle: Bank };
