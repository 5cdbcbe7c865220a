// The simulation view. The server simulates just ahead of playback (see simulation.py).
import { batch, effect, signal } from "@preact/signals";
import { ActionRows, type Action } from "./actions";
import { ENGINES } from "./gallery";
import { Recording, type RecordingData } from "./recording";
import { SERVER_UNREACHABLE, connect, link } from "./server";
import { playing, recording, seek, selected, speed, t } from "./state";
import type { View } from "./view";

const ACTIONS: Action[] = [
  ["kill", "Kill"],
  ["pause", "Pause"],
  ["partition", "Partition"],
];
const LOOKAHEAD_MS_MIN = 12; // A message can be drawn only once its arrival has been simulated.
const ADVANCE_MS_MAX = 100; // The server's limit for one request.
const WARM_UP_MS = 64; // Playback starts this far in, so that the sequence diagram is full.

const errorMessage = signal("");
const pendingRequests = signal(0);
let server: ReturnType<typeof connect>;

function request(message: unknown): void {
  pendingRequests.value++;
  server.send(message);
}

/** Return a value with the changes that `list_changes` in simulation.py has found. */
function applyChanges(value: any, changes: any): any {
  if ("value" in changes) return changes.value;
  if ("kept" in changes) return value.slice(0, changes.kept).concat(changes.added);
  const updated = Array.isArray(value) ? [...value] : { ...value };
  for (const [key, change] of Object.entries(changes.fields)) updated[key] = applyChanges(updated[key], change);
  return updated;
}

function open([engine]: string[]): () => void {
  errorMessage.value = "";
  pendingRequests.value = 0;
  speed.value = 20;
  let isConnected = false; // Until then, an error is the reason why the server closes the connection.
  let data: RecordingData;
  server = connect("simulation", (message) =>
    batch(() => {
      if (!message || message.error) {
        errorMessage.value =
          message?.error ?? (isConnected ? SERVER_UNREACHABLE : errorMessage.value || SERVER_UNREACHABLE);
        recording.value = selected.value = null;
      } else if (message.ready) {
        isConnected = true;
        request({ start: engine || "multipaxos" });
      } else {
        pendingRequests.value--;
        data = applyChanges(message.is_new ? {} : data, message.changes);
        if (message.is_new) resumeAt(data.start + WARM_UP_MS);
        // A selected message belongs to the current recording, which the next reply replaces.
        if (!selected.value) recording.value = new Recording(data);
      }
    }),
  );
  const stop = effect(() => {
    const lookahead = Math.max(LOOKAHEAD_MS_MIN, Math.round(speed.value / 2));
    if (!recording.value || !playing.value || pendingRequests.value) return;
    if (t.value < recording.value.data.end - lookahead) return;
    selected.value = null;
    request({ advance: Math.min(lookahead, ADVANCE_MS_MAX) });
  });
  return () => {
    stop();
    server.close();
  };
}

function resumeAt(time: number): void {
  selected.value = null;
  seek(time, true);
}

function perform(action: string, node: number): void {
  request({ action, node });
  resumeAt(recording.value!.data.end); // The action takes effect at the end of the recording.
}

function Sidebar() {
  const { engine, leaderless } = recording.value!.data;
  return (
    <>
      <section class="welcome">
        <h2>A simulated cluster</h2>
        <p>
          Two clients send deposits to three replicas. Kill {leaderless ? "a node" : "the leader"} and watch the others
          recover, or start with the <a href={link("lessons")}>lessons</a>. For real nodes, run{" "}
          <code>paxoscluster up</code>.
        </p>
        <p class="engines" role="group" aria-label="Protocol">
          {Object.entries(ENGINES).map(([name, title]) => (
            <a href={link("simulation", name)} aria-current={name === engine}>
              {title}
            </a>
          ))}
        </p>
      </section>
      <ActionRows actionsFor={() => ACTIONS} perform={perform} />
    </>
  );
}

const Landing = () => <p class="loading">{errorMessage.value || "Starting the simulation …"}</p>;

export const simulation: View = { title: "Simulation", open, Landing, Sidebar };
