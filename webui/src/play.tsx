// A cluster that one plays with: lessons, and the game in which one is the network. The server plays it, see game.py.
import { signal } from "@preact/signals";
import { Film, quoted, type FilmFile } from "./recording";
import type { Part } from "./parts";
import { connect, link, place } from "./server";
import { doing } from "./stage";
import { calm, chosen, film, go, playing, speed, t } from "./state";

interface Told {
  film: FilmFile; title: string; text: string[]; tasks: [ask: string, then: string][]; done: number;
  harm: string; can: [node: number, orders: string[]][]; more: string[];
}

const WORDS: Record<string, string> = {
  deliver: "Deliver", lose: "Lose", ask: "Ask", kill: "Kill", start: "Start", freeze: "Freeze", thaw: "Wake up", cut: "Cut off", mend: "Connect", wipe: "New disk",
  wait: "Let time pass", admit: "Let the new disk in", "ask all": "Ask all nodes at once",
};
const SECONDS = 2.5; // for what has happened since the last order

const choices = signal<[name: string, title: string][]>([]);
const told = signal<Told | null>(null);
const seen = signal(0); // tasks that were done before this film: what comes of the last order is read when it has been watched
const trouble = signal("");
let server: ReturnType<typeof connect> | null = null;

const order = (words: string) => { trouble.value = ""; chosen.value = null; server!.tell({ order: words }); };

function open(part: string, name?: string): () => void {
  told.value = null; trouble.value = ""; choices.value = [];
  server = connect(part, (news) => {
    if (!news) trouble.value = "The server has stopped. Start it again with paxoscluster page.";
    else if (news.error) trouble.value = news.error;
    else if (news.lessons) { choices.value = news.lessons; if (name) server!.tell({ begin: name }); }
    else show(news);
  });
  return () => { server!.close(); server = null; };
}

/** The film so far. What is new in it is played. */
function show(news: Told): void {
  const shown = film.value?.file.end ?? Infinity, isNew = news.film.end <= shown;
  const before = (news.film.from = isNew ? news.film.end : shown), one = new Film(news.film);
  seen.value = isNew ? news.done : told.value!.done;
  told.value = news; film.value = one;
  if (t.value < before || t.value > one.file.end) t.value = before;
  if (calm.matches) t.value = one.file.end;
  speed.value = Math.max(20, (one.file.end - t.value) / SECONDS);
  go(t.value, t.value < one.file.end);
  requestAnimationFrame(() => { if (document.activeElement === document.body) document.querySelector<HTMLElement>(".game li button")?.focus(); });
}

function Start(props: { part: string; title: string; text: string }) {
  return (
    <section class="choices">
      <h1>{props.title}</h1>
      <p>{trouble.value ? <span class="fault" role="alert">{trouble.value}</span> : props.text}</p>
      <ol>{choices.value.map(([name, title]) => <li><a href={link(props.part, name)}>{title}</a></li>)}</ol>
    </section>
  );
}

function Tasks(props: { done: number; next: string | null }) {
  const { done } = props, { tasks } = told.value!;
  return (
    <>
      <ol class="tasks" aria-live="polite">{tasks.slice(0, done + 1).map(([ask, then], i) => (
        <li class={i < done ? "done" : ""}><b>{ask}</b>{i === done - 1 && <span>{then}</span>}{i === done && <button onClick={() => server!.tell({ help: true })}>Show me</button>}</li>
      ))}</ol>
      {done === tasks.length && <p><b>That was all.</b> {props.next && <a href={props.next}>Go on to the next one</a>}</p>}
    </>
  );
}

function Side(props: { part: string }) {
  const { film: { kept = [] }, title, text, tasks, harm, can, more } = told.value!, f = film.value!, now = t.value, done = playing.value ? seen.value : told.value!.done;
  const at = choices.value.findIndex(([name]) => name === place.value[2]), next = choices.value[at + 1];
  return (
    <div class="game">
      <h2>{title}</h2>
      {!done && text.map((one) => <p>{one}</p>)}
      {harm && !playing.value && <p class="fault" role="alert"><b>{f.file.kept ? "You have won." : "The nodes contradict each other."}</b> {harm}</p>}
      {trouble.value && <p class="fault" role="alert">{trouble.value}</p>}
      {!!tasks.length && <Tasks done={done} next={next ? link(props.part, next[0]) : null} />}
      {!harm && <>
        {f.file.kept && <h3>{kept.length ? "On their way" : "No message is on its way"}</h3>}
        <ol>{kept.map(([number, src, dst, kind, says]) => (
          <li key={number}><span><b class={`n${src}`}>{kind}</b> {src} → {dst}<small>{quoted(says)}</small></span>
            {["deliver", "lose"].map((one) => <button aria-label={`${WORDS[one]} the ${kind} from node ${src} to node ${dst}`} onClick={() => order(`${one} ${number}`)}>{WORDS[one]}</button>)}</li>))}</ol>
        <h3>Nodes</h3>
        <ol>{can.map(([node, orders]) => (
          <li key={`node ${node}`}><span><b class={`n${node}`}>Node {node}</b> {doing(f, node, now)}</span>{orders.map((one) => <button aria-label={`${WORDS[one]}: node ${node}`} onClick={() => order(`${one} ${node}`)}>{WORDS[one]}</button>)}</li>))}</ol>
        {more.map((one) => <button class="more" onClick={() => order(one)}>{WORDS[one]}</button>)}
      </>}
      <p class="unseen" role="status">{playing.value ? "" : f.file.events.findLast((event) => event.t >= f.file.from!)?.text}</p>
      <button class="more" onClick={() => server!.tell({ begin: place.value[2] })}>Begin again</button>
    </div>
  );
}

const part = (name: string, title: string, heading: string, text: string): Part => ({
  title, open: ([lesson]) => open(name, lesson), Start: () => <Start part={name} title={heading} text={text} />, Side: () => <Side part={name} />,
});

export const lessons = part("lessons", "Lessons", "How computers agree", "Each lesson has a small cluster that you can break. It takes some minutes, and you need to know nothing before the first one.");
export const play = part("play", "Play", "You are the network", "The nodes send messages, and you deliver or lose them. Can you make two nodes decide differently? Choose a rule that is switched off.");
