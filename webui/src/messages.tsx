// Captions, filters and details of messages.
import { isHelpOpen } from "./help";
import { FIRST_CLIENT_ID, REPLICATION_FAMILIES, describeMessage, type Message } from "./recording";
import { causallyRelated, hiddenFamilies, playing, recording, seek, selected, speed, t } from "./state";
import { isIntroduced, simplify } from "./terms";

/** Return whether a message may be named and described. In a lesson, that needs its terms to be introduced. */
const canDescribe = (message: Message) => isIntroduced(message.kind[0]) && !!simplify(describeMessage(message));

/** A caption for the latest message. Phase 2 messages are shown only when playback is paused or very slow. */
export function Subtitle() {
  const rec = recording.value!,
    now = t.value,
    isSlow = !playing.value || speed.value <= 5;
  let latest: Message | null = null;
  for (const message of rec.between(now - 1, now)) {
    const family = message.kind[1];
    if (
      message.isLost ||
      family === "heartbeat" ||
      !canDescribe(message) ||
      hiddenFamilies.value.has(family) ||
      (REPLICATION_FAMILIES.includes(family) && !isSlow)
    )
      continue;
    if (!latest || message.t >= latest.t) latest = message;
  }
  if (!latest) return <p class="subtitle">&nbsp;</p>;
  return (
    <p class="subtitle">
      <button onClick={() => selectMessage(latest)}>
        <b class={`n${latest.src}`}>Node {latest.src}</b> to {rec.name(latest.dst)}: {latest.kind[0]} (
        {simplify(describeMessage(latest))})
      </button>
    </p>
  );
}

export function selectMessage(message: Message | null | undefined): void {
  if (!message) return;
  isHelpOpen.value = false;
  selected.value = message;
  seek(message.arrivedAt);
}

/** Select the most recently completed request. This is the keyboard equivalent of clicking its bar. */
export function selectLastCall(): void {
  const rec = recording.value!,
    now = t.value;
  const calls = Array.from({ length: rec.data.clients }, (_, client) => [
    ...rec.callsBetween(client, rec.data.start, now),
  ])
    .flat()
    .filter((call) => call.to !== null && call.to <= now && call.slot >= 0);
  const call = calls.sort((a, b) => b.to! - a.to!).find((other) => rec.findProposal(other));
  selectMessage(call && rec.findProposal(call));
}

const FAMILIES = ["election", "phase 1", "phase 2", "heartbeat"];
const EPAXOS_FAMILIES = ["pre-accept", "slow path", "commit", "recovery", "heartbeat"];
const hasFamily = (family: string) =>
  !!recording.value!.data.live || recording.value!.data.kinds.some((kind) => kind[1] === family);

function formatFamily(family: string): string {
  if (family === "phase 2" && recording.value!.data.engine === "primary-backup") return "Replication";
  return family === "heartbeat" ? "Heartbeats" : family[0]!.toUpperCase() + family.slice(1);
}

export function Filters() {
  const toggle = (family: string) => {
    const next = new Set(hiddenFamilies.value);
    next.delete(family) || next.add(family);
    hiddenFamilies.value = next;
  };
  const families = (recording.value!.data.leaderless ? EPAXOS_FAMILIES : FAMILIES)
    .filter(hasFamily)
    .filter(isIntroduced);
  if (!families.length) return <div />; // Keeps its row of the grid.
  return (
    <div class="filters" role="group" aria-label="Message filters">
      <span>Show</span>
      {families.map((family) => (
        <button aria-pressed={!hiddenFamilies.value.has(family)} onClick={() => toggle(family)}>
          {formatFamily(family)}
        </button>
      ))}
    </div>
  );
}

export function MessageDetails() {
  const message = selected.value!,
    all = [...causallyRelated.value!].filter(canDescribe).sort((a, b) => a.t - b.t),
    first = all[0]?.t ?? 0;
  return (
    <div class="message">
      <button class="close" onClick={() => (selected.value = null)}>
        Back to events
      </button>
      <h2>{canDescribe(message) ? message.kind[0] : "A message"}</h2>
      <blockquote>
        {canDescribe(message) ? simplify(describeMessage(message)) : "A later lesson explains it."}
      </blockquote>
      {all.length > 0 && <h3>Causes and effects</h3>}
      <ol>
        {all.slice(0, 24).map((other) => (
          <li class={other === message ? "current" : ""}>
            <button onClick={() => selectMessage(other)}>
              <time>{Math.round(10 * (other.t - first)) / 10} ms</time>
              <span>
                <b class={other.src >= FIRST_CLIENT_ID ? "" : `n${other.src}`}>{recording.value!.name(other.src)}</b> to{" "}
                {recording.value!.name(other.dst)}
                <br />
                {simplify(describeMessage(other))}
              </span>
            </button>
          </li>
        ))}
      </ol>
    </div>
  );
}
