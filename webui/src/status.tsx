// The playback notice, and the node table of a live cluster.
import "./status.css";
import { computed, signal } from "@preact/signals";
import { getCondition } from "./health";
import type { Recording } from "./recording";
import { followLive, isFollowingLive, live, playing, recording, t } from "./state";

const REFRESH_MS = 250;
const refreshCount = signal(0); // The present moves on while playback is paused.
setInterval(() => refreshCount.value++, REFRESH_MS);

const notice = computed(() => {
  const data = recording.value?.data;
  if (!data || isFollowingLive.value) return "";
  if (!live.value) return !playing.value && (data.growing || t.value < data.end) ? "Paused" : "";
  refreshCount.value;
  const seconds = Math.max(0, Math.round((live.value.now() - t.value) / 1000));
  return `${playing.value ? "Replaying" : "Paused"}, ${seconds} s behind`;
});

/** A notice that the view is paused, or that it shows the past of a live cluster. */
export const PlaybackNotice = () =>
  notice.value ? (
    <p class="playback-notice">
      <b>{notice.value}</b>
      {live.value && <button onClick={followLive}>Return to live</button>}
    </p>
  ) : null;

function formatBytes(bytes: number): string {
  const exponent = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10)),
    amount = bytes / 1024 ** exponent;
  return `${amount.toFixed(exponent && amount < 10 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][exponent]}`;
}

const ROLE_NAMES: Record<string, Record<string, string>> = {
  epaxos: { leader: "replica", follower: "waiting" },
  "primary-backup": { leader: "primary", follower: "backup" },
};

function NodeRow({ rec, node, now }: { rec: Recording; node: number; now: number }) {
  const { role } = rec.state(node, now);
  const condition = getCondition(rec, node, now);
  const health = live.value!.health.get(node);
  const isSilent = ["down", "paused", "starting", "up", "unknown"].includes(role);
  const problem = condition === "up" ? "" : condition === "unresponsive" ? "no reply" : condition;
  const lag = Math.max(...rec.data.nodes.map((other) => rec.adu(other, now))) - rec.adu(node, now);
  return (
    <tr>
      <th scope="row" class={`n${node}`}>
        {node}
      </th>
      <td class={problem && "fault"}>{problem || (ROLE_NAMES[rec.data.engine]?.[role] ?? role)}</td>
      <td>{health?.version ?? "–"}</td>
      <td>{isSilent ? "–" : lag.toLocaleString("en")}</td>
      <td>
        {health && !isSilent ? (
          <>
            {health.is_disk_full ? <b class="fault">full</b> : formatBytes(health.disk_bytes)}
            <small>{formatBytes(health.disk_free_bytes)} free</small>
          </>
        ) : (
          "–"
        )}
      </td>
    </tr>
  );
}

/** Each node's role and lag at the playback position, with its latest version and disk usage. */
export function NodeTable() {
  refreshCount.value; // Numbers that change on every frame are unreadable.
  const rec = recording.value;
  if (!rec || !live.value) return null;
  return (
    <section class="node-table">
      <table aria-label="Nodes">
        <thead>
          <tr>
            <th>Node</th>
            <th>Role</th>
            <th>Version</th>
            <th title="Slots behind the most advanced node">Lag</th>
            <th>{isFollowingLive.value ? "Disk" : "Disk now"}</th>
          </tr>
        </thead>
        <tbody>
          {rec.data.nodes.map((node) => (
            <NodeRow rec={rec} node={node} now={t.peek()} />
          ))}
        </tbody>
      </table>
      {rec.data.grafana ? (
        <a href={rec.data.grafana} target="_blank" rel="noreferrer">
          Open Grafana
        </a>
      ) : (
        <p>
          To link to Grafana, set <code>grafana_url</code> in cluster.yml.
        </p>
      )}
    </section>
  );
}
