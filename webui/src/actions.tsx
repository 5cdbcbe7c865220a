// Fault injection controls: the full set for a local cluster, and message faults for `paxosctl ui`.
import "./actions.css";
import { signal } from "@preact/signals";
import { LiveRecorder, POLL_TIMEOUT_MS, type Poll } from "./live";
import type { RecordingUpdate } from "./recording";
import type { View } from "./view";
import { connect } from "./server";
import { recording, live, t, showLive } from "./state";

export const SERVER_UNREACHABLE =
  "Cannot reach the web UI server. Start it with paxoscluster ui, and open the address that it prints.";
const RECONNECT_MS = 1000;

const faults = signal<Record<string, string>>({}); // The active fault of each node.
const errorMessage = signal("");
let perform: (action: string, node: number) => void;

/** Start the live view of the cluster, and return a function that stops it. */
export function openCluster(): () => void {
  const pendingPolls = new Map<number, (message: RecordingUpdate | null) => void>(); // Keyed by request ID, so that a late reply cannot satisfy a later poll.
  let server: ReturnType<typeof connect>,
    reconnectTimer = 0,
    lastRequestId = 0;
  const poll: Poll = (node, after) =>
    new Promise((resolve, reject) => {
      const id = ++lastRequestId;
      pendingPolls.set(id, (message) => (message ? resolve(message) : reject(new Error("node is unreachable"))));
      setTimeout(() => {
        pendingPolls.delete(id);
        reject(new DOMException("", "TimeoutError"));
      }, POLL_TIMEOUT_MS);
      server.send({ poll: Number(node), after, id });
    });
  const closeRecording = () => {
    live.value?.close();
    live.value = recording.value = null;
  };
  const openConnection = () => {
    let reason = SERVER_UNREACHABLE;
    server = connect("cluster", (message) => {
      if (!message) {
        closeRecording();
        errorMessage.value = reason;
        reconnectTimer = setTimeout(openConnection, RECONNECT_MS);
        return;
      }
      if (message.recording) {
        errorMessage.value = "";
        showLive(new LiveRecorder(message.recording, poll));
      }
      if (message.faults) faults.value = message.faults;
      if (message.id) pendingPolls.get(message.id)?.(message.update);
      if (message.error) errorMessage.value = reason = message.error;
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
  ],
  ALL_ACTIONS: Action[] = [["kill", "Kill"], ["pause", "Pause"], ...NETWORK_ACTIONS];
const FAULT_DESCRIPTIONS: Record<string, string> = {
  kill: "is down",
  pause: "is paused",
  partition: "is partitioned",
  slow: "sends with a 100 ms delay",
  busy: "in progress …",
};

export function ActionRows(props: {
  faults: Record<string, string>;
  actionsFor: (node: number) => Action[];
  perform: (action: string, node: number) => void;
}) {
  return (
    <section class="actions" aria-label="Fault injection">
      {recording.value!.data.nodes.map((node) => {
        const fault = props.faults[node],
          button = ([action, text]: Action) => (
            // The button disappears when pressed, so move the focus to its row.
            <button
              aria-label={`${text} node ${node}`}
              onClick={(event) => {
                event.currentTarget.parentElement!.focus();
                props.perform(action, node);
              }}
            >
              {text}
            </button>
          );
        return (
          <p role="group" aria-label={`Node ${node}`} tabIndex={-1}>
            <b class={`n${node}`}>{node}</b>
            {fault ? (
              <>
                <span class={fault}>{FAULT_DESCRIPTIONS[fault]}</span>
                {fault !== "busy" &&
                  button(["heal", fault === "kill" ? "Restart" : fault === "pause" ? "Resume" : "Heal"])}
              </>
            ) : (
              props.actionsFor(node).map(button)
            )}
          </p>
        );
      })}
      <p class="fault" role="alert">
        {errorMessage.value}
      </p>
    </section>
  );
}

export const ClusterActions = () => (
  <ActionRows faults={faults.value} actionsFor={() => ALL_ACTIONS} perform={perform} />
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
      faults={live.value!.faults.value}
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
