// The sidebar of a lesson or game: its tasks, and the buttons that act on the cluster.
import { useEffect, useRef } from "preact/hooks";
import { curlQuotes } from "../recording";
import { describeRole } from "../roles";
import { link, route } from "../server";
import { backwards, playing, recording, seek, t } from "../state";
import { simplify } from "../terms";
import { Alerts, Terms } from "./parts";
import {
  choices,
  connectionError,
  hasIntroduction,
  lessonState,
  pendingRequest,
  previouslyCompleted,
  send,
} from "./session";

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

const perform = (action: string) => send({ action });

const skipToPresent = () => seek(recording.value!.data.end);

function solve(): void {
  // The server has moved on to a task that the player has not seen yet, and would solve that one.
  if (playing.value && previouslyCompleted.value < lessonState.value!.completed) return skipToPresent();
  send({ solve: true });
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

/** Discard the second click of a double click. It would hit whichever button has taken the place of the first one. */
function ignoreRepeatedClick(event: MouseEvent): void {
  if (event.detail > 1 && (event.target as Element).closest("button, a")) {
    event.preventDefault();
    event.stopPropagation();
  }
}

function Tasks(props: { view: string; completed: number }) {
  const { view, completed } = props;
  const { tasks, is_off_track } = lessonState.value!;
  const next = choices.value[choices.value.findIndex(({ name }) => name === route.value[2]) + 1];
  const list = useRef<HTMLOListElement>(null);
  useEffect(() => {
    // The Start button has gone, and the player may have scrolled down to a control.
    if (document.activeElement === document.body) list.current!.focus({ preventScroll: true });
    // If the next task and the explanation above it do not both fit, the explanation wins.
    for (const item of [list.current!.lastElementChild, list.current!.querySelector("li:has(span)")])
      item?.scrollIntoView({ block: "nearest" });
  }, [completed, is_off_track]);
  return (
    <>
      <ol class="tasks" aria-label="Tasks" aria-live="polite" tabIndex={-1} ref={list}>
        {tasks.slice(0, completed).map(([instruction, explanation], i) => (
          <li class="done" key={i}>
            {i === completed - 1 && !is_off_track ? (
              <>
                <b>{instruction}</b>
                <span>{explanation}</span>
              </>
            ) : (
              <details>
                <summary>
                  <b>{instruction}</b>
                </summary>
                {explanation}
              </details>
            )}
          </li>
        ))}
        {completed < tasks.length && (
          <li key={completed}>
            <b>{tasks[completed]![0]}</b>
            {is_off_track && (
              <>
                <p class="fault" role="alert">
                  The run has departed from this task. Explore further, or redo the task to continue.
                </p>
                <button onClick={() => send({ redo: true })}>Redo task</button>
              </>
            )}
            <button onClick={solve}>Show me</button>
          </li>
        )}
      </ol>
      {completed === tasks.length && (
        <p>
          {view === "lessons" && <b>Lesson complete.</b>} {next && <a href={link(view, next.name)}>Next</a>}
        </p>
      )}
    </>
  );
}

/** The lesson's introduction, terms and sources. */
function Background() {
  const { text, terms, references } = lessonState.value!;
  return (
    <details class="background">
      <summary>
        {hasIntroduction(lessonState.value!) ? "Introduction, terms and further reading" : "Introduction"}
      </summary>
      {text.map((paragraph) => (
        <p>{paragraph}</p>
      ))}
      <Terms terms={terms} />
      {references.map((reference) => (
        <cite>{reference}</cite>
      ))}
    </details>
  );
}

export function Sidebar({ view }: { view: string }) {
  const lesson = lessonState.value!;
  const { title, text, tasks, violation, node_actions, cluster_actions } = lesson;
  const held = lesson.recording.held ?? [];
  const rec = recording.value!;
  const now = t.value;
  const completed = playing.value ? previouslyCompleted.value : lesson.completed;
  const isAnimating = playing.value && !backwards.value && now >= rec.data.from!;
  const isRewound = now < rec.data.end && !isAnimating; // The controls act on the present, and would not match the diagrams.
  const isWon = view === "play" && !lesson.has_used_show_me;
  const isTextShown = !completed && !hasIntroduction(lesson);
  return (
    <div
      class={connectionError.value ? "game disconnected" : "game"}
      aria-busy={!!pendingRequest.value}
      tabIndex={-1}
      onClickCapture={ignoreRepeatedClick}
      onClick={keepFocus}
    >
      <h2>{title}</h2>
      {isTextShown && text.map((paragraph) => <p>{paragraph}</p>)}
      {violation && !playing.value && (
        <p class="fault" role="alert">
          <b>{isWon ? "You won." : "An invariant is violated."}</b> {violation}
        </p>
      )}
      <Alerts />
      {!!tasks.length && <Tasks view={view} completed={completed} />}
      {isRewound && (
        <button class="more present" onClick={skipToPresent}>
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
      {(!isTextShown || lesson.references.length > 0) && <Background />}
      <p class="visually-hidden" role="status">
        {playing.value ? "" : simplify(rec.data.events.findLast((event) => event.t >= rec.data.from!)?.text ?? "")}
      </p>
      <button class="more" onClick={() => send({ start: route.value[2]!, moves: [] })}>
        Reset
      </button>
    </div>
  );
}
