// The lesson and game views. The simulation runs on the server (see game.py).
import "./play.css";
import { signal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { Recording, curlQuotes, type RecordingData } from "./recording";
import type { View } from "./view";
import { connect, link, route } from "./server";
import { simplify } from "./terms";
import { describeRole } from "./roles";
import { backwards, reducedMotion, selected, recording, seek, playing, speed, t } from "./state";

interface LessonState {
  recording: RecordingData;
  title: string;
  text: string[];
  terms: Record<string, string>;
  references: string[];
  tasks: [instruction: string, explanation: string][];
  completed: number;
  is_off_track: boolean;
  violation: string;
  node_actions: [node: number, actions: string[]][];
  cluster_actions: string[];
}

const ACTION_LABELS: Record<string, string> = {
  deliver: "Deliver",
  drop: "Drop",
  request: "Send request",
  prepare: "Start phase 1",
  kill: "Kill",
  restart: "Restart",
  pause: "Pause",
  resume: "Resume",
  partition: "Partition",
  heal: "Heal",
  wipe: "Wipe disk",
  wait: "Advance time",
  admit: "Readmit the node",
  "request independent": "Deposit to different accounts",
  "request interfering": "Deposit to the same account",
  "request all": "Send requests to all nodes",
};
const ANIMATION_SECONDS = 2.5; // The maximum duration of the animation after an action.

const choices = signal<[name: string, title: string][]>([]);
const lessonState = signal<LessonState | null>(null);
const previouslyCompleted = signal(0); // Hides a task's explanation until its animation has finished.
const errorMessage = signal("");
const introduction = signal<LessonState | null>(null); // A lesson that defines its terms before it shows a diagram.
let server: ReturnType<typeof connect> | null = null;

function send(message: object): void {
  errorMessage.value = "";
  selected.value = null;
  server!.send(message);
}

const perform = (action: string) => send({ action });

const skipToPresent = () => seek(recording.value!.data.end);

function solve(): void {
  // The server has moved on to a task that the player has not seen yet, and would solve that one.
  if (playing.value && previouslyCompleted.value < lessonState.value!.completed) return skipToPresent();
  send({ redo: true }); // Rewind first, so that the whole solution is animated.
  send({ solve: true });
}

function open(view: string, name?: string): () => void {
  lessonState.value = introduction.value = null;
  errorMessage.value = "";
  choices.value = [];
  server = connect(view, (message) => {
    if (!message) errorMessage.value = "The server has stopped. Start it again with paxoscluster ui.";
    else if (message.error) errorMessage.value = message.error;
    else if (message.lessons) {
      choices.value = message.lessons;
      if (name) server!.send({ start: name });
    } else if (!lessonState.value && Object.keys(message.terms).length) introduction.value = message;
    else show(message);
  });
  return () => {
    server!.close();
    server = null;
  };
}

/** Display the new state, and animate the part of the recording that was added. */
function show(message: LessonState): void {
  const previousEnd = recording.value?.data.end ?? Infinity,
    isNew = message.recording.end <= previousEnd;
  const playFrom = (message.recording.from = isNew ? message.recording.end : previousEnd),
    updated = new Recording(message.recording);
  previouslyCompleted.value = isNew ? message.completed : lessonState.value!.completed;
  lessonState.value = message;
  recording.value = updated;
  if (t.value < playFrom || t.value > updated.data.end) t.value = playFrom;
  if (reducedMotion.matches) t.value = updated.data.end;
  speed.value = Math.max(20, (updated.data.end - t.value) / ANIMATION_SECONDS);
  seek(t.value, t.value < updated.data.end);
}

/**
 * Move the keyboard focus from a pressed button to its group of controls, from where Tab leads to the first button.
 *
 * Most buttons disappear or change their meaning once they are pressed. The focus would then be lost, or a second
 * Enter would perform an action that the player has not chosen.
 */
function keepFocus(event: MouseEvent): void {
  const button = (event.target as Element).closest("button");
  if (button?.matches(":focus-visible")) button.closest<HTMLElement>("[tabindex='-1']")?.focus({ preventScroll: true });
}

function Terms({ terms }: { terms: LessonState["terms"] }) {
  return (
    <dl class="terms">
      {Object.entries(terms).map(([name, definition]) => (
        <div>
          <dt>{name}</dt>
          <dd>{definition}</dd>
        </div>
      ))}
    </dl>
  );
}

function Introduction({ lesson }: { lesson: LessonState }) {
  const start = useRef<HTMLButtonElement>(null);
  useEffect(() => start.current!.focus({ preventScroll: true }), [lesson]);
  return (
    <section class="introduction">
      <h1>{lesson.title}</h1>
      {lesson.text.map((paragraph) => (
        <p>{paragraph}</p>
      ))}
      <h2>New terms</h2>
      <Terms terms={lesson.terms} />
      <button ref={start} onClick={() => show(lesson)}>
        Start
      </button>
    </section>
  );
}

function Landing(props: { view: string; title: string; text: string }) {
  if (introduction.value) return <Introduction lesson={introduction.value} />;
  return (
    <section class="choices">
      <h1>{props.title}</h1>
      <p>
        {errorMessage.value ? (
          <span class="fault" role="alert">
            {errorMessage.value}
          </span>
        ) : (
          props.text
        )}
      </p>
      <ol>
        {choices.value.map(([name, title]) => (
          <li>
            <a href={link(props.view, name)}>{title}</a>
          </li>
        ))}
      </ol>
    </section>
  );
}

function Tasks(props: { completed: number; next: string | null }) {
  const { completed } = props,
    { tasks, is_off_track } = lessonState.value!,
    list = useRef<HTMLOListElement>(null);
  useEffect(() => {
    // The Start button has gone, and the player may have scrolled down to a control.
    if (document.activeElement === document.body) list.current!.focus({ preventScroll: true });
    list.current!.querySelector("li:has(span)")?.scrollIntoView({ block: "nearest" });
  }, [completed]);
  return (
    <>
      <ol class="tasks" aria-label="Tasks" aria-live="polite" tabIndex={-1} ref={list}>
        {tasks.slice(0, completed + 1).map(([instruction, explanation], i) => (
          <li class={i < completed ? "done" : ""}>
            <b>{instruction}</b>
            {i === completed - 1 && !is_off_track && <span>{explanation}</span>}
            {i === completed && is_off_track && (
              <>
                <p class="fault" role="alert">
                  The run has departed from this task. Explore further, or redo the task to continue.
                </p>
                <button onClick={() => send({ redo: true })}>Redo task</button>
              </>
            )}
            {i === completed && <button onClick={solve}>Show me</button>}
          </li>
        ))}
      </ol>
      {completed === tasks.length && (
        <p>
          <b>Lesson complete.</b> {props.next && <a href={props.next}>Next</a>}
        </p>
      )}
    </>
  );
}

/** The lesson's terms and sources. */
function Background() {
  const { terms, references } = lessonState.value!;
  if (!Object.keys(terms).length && !references.length) return null;
  return (
    <details class="background">
      <summary>Terms and further reading</summary>
      <Terms terms={terms} />
      {references.map((reference) => (
        <cite>{reference}</cite>
      ))}
    </details>
  );
}

function Sidebar(props: { view: string }) {
  const {
      recording: { held = [] },
      title,
      text,
      tasks,
      violation,
      node_actions,
      cluster_actions,
    } = lessonState.value!,
    rec = recording.value!,
    now = t.value,
    completed = playing.value ? previouslyCompleted.value : lessonState.value!.completed;
  const isAnimating = playing.value && !backwards.value && now >= rec.data.from!,
    isRewound = now < rec.data.end && !isAnimating; // The controls act on the present, and would not match the diagrams.
  const index = choices.value.findIndex(([name]) => name === route.value[2]),
    next = choices.value[index + 1];
  return (
    <div class="game" tabIndex={-1} onClick={keepFocus}>
      <h2>{title}</h2>
      {!completed && !introduction.value && text.map((paragraph) => <p>{paragraph}</p>)}
      {violation && !playing.value && (
        <p class="fault" role="alert">
          <b>{rec.data.held ? "You won." : "An invariant is violated."}</b> {violation}
        </p>
      )}
      {errorMessage.value && (
        <p class="fault" role="alert">
          {errorMessage.value}
        </p>
      )}
      {!!tasks.length && <Tasks completed={completed} next={next ? link(props.view, next[0]) : null} />}
      {isRewound && (
        <button class="more" onClick={skipToPresent}>
          Return to the present
        </button>
      )}
      {!violation && !isRewound && (
        <>
          <h3>Nodes</h3>
          <ol aria-label="Nodes" tabIndex={-1}>
            {node_actions.map(([node, actions]) => (
              <li key={`node ${node}`}>
                <span>
                  <b class={`n${node}`}>Node {node}</b> {describeRole(rec, node, now)}
                </span>
                {actions.map((action) => (
                  <button
                    aria-label={`${ACTION_LABELS[action]}: node ${node}`}
                    onClick={() => perform(`${action} ${node}`)}
                  >
                    {ACTION_LABELS[action]}
                  </button>
                ))}
              </li>
            ))}
          </ol>
          {cluster_actions.map((action) => (
            <button class="more" onClick={() => perform(action)}>
              {ACTION_LABELS[action]}
            </button>
          ))}
          {rec.data.held && <h3>{held.length ? "Messages in flight" : "No messages in flight"}</h3>}
          <ol aria-label="Messages in flight" tabIndex={-1}>
            {held.map(([id, src, dst, kind, description]) => (
              <li key={id}>
                <span>
                  <b class={`n${src}`}>{kind}</b> {src} → {dst}
                  <small>{curlQuotes(description)}</small>
                </span>
                {["deliver", "drop"].map((action) => (
                  <button
                    aria-label={`${ACTION_LABELS[action]} the ${kind} from node ${src} to node ${dst}`}
                    onClick={() => perform(`${action} ${id}`)}
                  >
                    {ACTION_LABELS[action]}
                  </button>
                ))}
              </li>
            ))}
          </ol>
        </>
      )}
      <Background />
      <p class="visually-hidden" role="status">
        {playing.value ? "" : simplify(rec.data.events.findLast((event) => event.t >= rec.data.from!)?.text ?? "")}
      </p>
      <button class="more" onClick={() => send({ start: route.value[2] })}>
        Reset
      </button>
    </div>
  );
}

const makeView = (name: string, title: string, heading: string, text: string): View => ({
  title,
  open: ([lesson]) => open(name, lesson),
  Landing: () => <Landing view={name} title={heading} text={text} />,
  Sidebar: () => <Sidebar view={name} />,
});

export const lessons = makeView(
  "lessons",
  "Lessons",
  "Consensus, step by step",
  "Each lesson takes a few minutes and runs on a small simulated cluster. No prior knowledge of Paxos is needed.",
);
export const play = makeView(
  "play",
  "Play",
  "You are the network",
  "You decide which messages are delivered and which are dropped. Choose a rule to disable, then try to violate agreement.",
);
