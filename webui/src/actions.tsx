// Fault injection controls: the full set for a local cluster, and message faults for `paxosctl ui`.
import "./actions.css";
import { signal } from "@preact/signals";
import { LiveRecorder, POLL_TIMEOUT_MS, type Poll } from "./live";
import type { Recording } from "./recording";
import type { View } from "./view";
import { SERVER_UNREACHABLE, connect } from "./server";
import { isFollowingLive, recording, live, t, showLive } from "./state";

const RECONNECT_MS = 1000;

const processFaults = signal<Record<string, string>>({}); // "kill", "pause" or "busy", by node.
const errorMessage = signal("");
let perform: (action: string, node: number) => void;

/** Start the live view of the cluster, and return a function that stops it. */
export function openCluster(): () => void {
  // Keyed by request ID, so that a late reply cannot satisfy a later poll.
  const pendingPolls = new Map<number, (result: Awaited<ReturnType<Poll>>) => void>();
  let server: ReturnType<typeof connect>;
  let reconnectTimer = 0;
  let lastRequestId = 0;
  const poll: Poll = (node, after) =>
    new Promise((resolve) => {
      const id = ++lastRequestId;
      const finish = (result: Awaited<ReturnType<Poll>>) => {
        clearTimeout(timeout);
        pendingPolls.delete(id);
        resolve(result);
      };
      const timeout = setTimeout(finish, POLL_TIMEOUT_MS, "unknown");
      pendingPolls.set(id, finish);
      server.send({ poll: Number(node), after, id });
    });
  const closeRecording = () => {
    live.value?.close();
    live.value = recording.value = null;
  };
  const reconnect = (reason: string) => {
    server.close();
    closeRecording();
    errorMessage.value = reason;
    reconnectTimer = setTimeout(openConnection, RECONNECT_MS);
  };
  const openConnection = () => {
    let refusal = "";
    server = connect("cluster", (message) => {
      if (!message) return reconnect(refusal || SERVER_UNREACHABLE);
      if (message.is_replaced) return reconnect("");
      if (message.recording) {
        errorMessage.value = "";
        showLive(new LiveRecorder(message.recording, poll));
      }
      if (message.faults) processFaults.value = message.faults;
      if (message.id) pendingPolls.get(message.id)?.(message.update);
      if (message.error) errorMessage.value = message.error;
      if (message.error && !live.value) refusal = message.error;
    });
  };
  perform = (action, node) => {
    errorMessage.value = "";
    server.send({ action, node });
  };
  openConnection();
  return () => {
    clearTimeout(reconnectTimer);
    server.close();
    errorMessage.value = "";
    closeRecording();
  };
}

export type Action = readonly [action: string, label: string];
const NETWORK_ACTIONS: Action[] = [
  ["partition", "Partition"],
  ["slow", "Slow"],
];
const ALL_ACTIONS: Action[] = [["kill", "Kill"], ["pause", "Pause"], ...NETWORK_ACTIONS];
const PROCESS_REMEDIES: Record<string, Action> = { kill: ["restart", "Restart"], pause: ["resume", "Resume"] };
const FAULT_DESCRIPTIONS: Record<string, string> = {
  "": "is up",
  kill: "is down",
  pause: "is paused",
  partition: "is partitioned",
  slow: "sends with a 100 ms delay",
  busy: "in progress …",
  unknown: "has no data",
};

/** Return a node's fault at a time: a key of `FAULT_DESCRIPTIONS`, or the text of its fault rules. */
function getRecordedFault(rec: Recording, node: number, time: number): string {
  const faults: Record<string, string> = { down: "kill", paused: "pause", unknown: "unknown" };
  return faults[rec.state(node, time).role] ?? rec.fault(node, time);
}

interface ActionProps {
  /** The actions for a healthy node. Where they include killing, the processes can also be restarted and resumed. */
  actionsFor: (node: number) => Action[];
  perform: (action: string, node: number) => void;
  /** Return a node's present fault. By default, it is the one at the end of the recording. */
  getFault?: (node: number) => string;
}

function ActionRow({ node, actionsFor, perform, getFault }: ActionProps & { node: number }) {
  const rec = recording.value!;
  live.value?.version.value; // The present changes while playback is paused.
  const present = getFault?.(node) ?? getRecordedFault(rec, node, Infinity);
  const shown = isFollowingLive.value || present === "busy" ? present : getRecordedFault(rec, node, t.value);
  const controlsProcess = actionsFor(node).some(([action]) => action === "kill");
  let actions: Action[] = [["heal", "Heal"]];
  if (!present) actions = actionsFor(node);
  if (present in PROCESS_REMEDIES) actions = controlsProcess ? [PROCESS_REMEDIES[present]!] : [];
  // The buttons act on the present, so they would contradict a row that shows a different past.
  if (shown !== present || present === "busy" || present === "unknown") actions = [];
  // Only the owner of a real process knows why it is silent.
  const isCauseUnknown = shown === "pause" && rec.data.live && !(controlsProcess && present === "pause");
  return (
    <p role="group" aria-label={`Node ${node}`} tabIndex={-1}>
      <b class={`n${node}`}>{node}</b>
      {(shown || !actions.length) && (
        <span class={["", "busy", "unknown"].includes(shown) ? "neutral" : ""}>
          {isCauseUnknown ? "is unresponsive" : (FAULT_DESCRIPTIONS[shown] ?? shown)}
        </span>
      )}
      {actions.map(([action, text]) => (
        // The button disappears when pressed, so move the focus to its row.
        <button
          key={action}
          aria-label={`${text} node ${node}`}
          onClick={(event) => {
            if (event.detail > 1) return; // The first click of a double click has replaced the button.
            event.currentTarget.parentElement!.focus();
            perform(action, node);
          }}
        >
          {text}
        </button>
      ))}
    </p>
  );
}

/** Each node's fault at the playback position, with the buttons that inject or heal one. */
export const ActionRows = (props: ActionProps) => (
  <section class="actions" aria-label="Fault injection">
    {recording.value!.data.nodes.map((node) => (
      <ActionRow node={node} {...props} />
    ))}
    <p class="fault" role="alert">
      {errorMessage.value}
    </p>
  </section>
);

export const ClusterActions = () => (
  <ActionRows
    actionsFor={() => ALL_ACTIONS}
    perform={perform}
    getFault={(node) => processFaults.value[node] ?? recording.value!.fault(node, Infinity)}
  />
);

/** Send an action to a node, and return an error message, or "" on success. */
async function postAction(url: string, node: number, action: string): Promise<string> {
  try {
    const response = await fetch(`${url}/${action}`, { method: "POST" });
    return response.ok ? "" : await response.text();
  } catch {
    return `Node ${node} is unreachable.`;
  }
}

/** The actions that a node can perform on itself: message faults and leadership transfer. */
export function NodeActions() {
  const { data } = recording.value!,
    leader = recording.value!.leader(t.value);
  return (
    <ActionRows
      actionsFor={(node) =>
        node === leader && !data.leaderless ? [...NETWORK_ACTIONS, ["resign", "Transfer leadership"]] : NETWORK_ACTIONS
      }
      perform={async (action, node) => {
        errorMessage.value = "";
        errorMessage.value = await postAction(data.live![node]!, node, action);
      }}
    />
  );
}

/** The placeholder shown until the first data arrives. */
export const LoadingNotice = () => <p class="loading">{errorMessage.value || "Connecting to the nodes …"}</p>;

export const cluster: View = { title: "Cluster", open: openCluster, Landing: LoadingNotice, Sidebar: ClusterActions };
