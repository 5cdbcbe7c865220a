// The panels that are drawn on a canvas, and what a click on each selects.
import { computed } from "@preact/signals";
import { Canvas } from "./canvas";
import { instanceMessages } from "./epaxos/panel";
import { isHelpOpen } from "./help";
import { InspectButtons, toggleInspector } from "./inspector";
import { drawLog } from "./log";
import { Filters, Subtitle, selectLastCall } from "./messages";
import { Quorums } from "./quorums";
import type { Call, Message } from "./recording";
import { describeRole } from "./roles";
import { drawSequenceDiagram } from "./sequence";
import { describeSlotTable, drawSlotTable } from "./slot_table";
import { causallyRelated, hiddenFamilies, inspectedNode, recording, seek, selected, speed, t } from "./state";
import { drawTimeline } from "./timeline";
import { drawTopology } from "./topology";

let dots: ReturnType<typeof drawTopology> = [],
  arrows: ReturnType<typeof drawSequenceDiagram> = []; // Click targets from the last draw.

function selectTarget(target: Message | Call | number | undefined): void {
  if (typeof target === "number") return toggleInspector(target);
  isHelpOpen.value = false;
  selected.value = (target && "client" in target ? recording.value!.findProposal(target) : target) ?? null;
  if (target) seek(t.value);
}

/** A text alternative to the topology view, for screen readers. */
function TextSummary() {
  const rec = recording.value!,
    now = t.value;
  return (
    <ul class="visually-hidden">
      {rec.data.nodes.map((node) => (
        <li>
          {rec.name(node)} {describeRole(rec, node, now)}.
        </li>
      ))}
    </ul>
  );
}

/** The nodes, their links and the messages in flight. */
export function TopologyPanel() {
  const rec = recording.value!;
  return (
    <section class="now">
      <Canvas
        name="topology"
        label="Cluster topology"
        draw={(ctx, w, h) => {
          dots = drawTopology(
            ctx,
            recording.value!,
            t.value,
            w,
            h,
            causallyRelated.value ?? instanceMessages.value,
            hiddenFamilies.value,
            speed.value * (rec.data.live ? 0.2 : 0.05),
            inspectedNode.value,
          );
        }}
        onPoint={(x, y, _, drag) =>
          !drag &&
          selectTarget(
            dots
              .map((dot) => [Math.hypot(dot.x - x, dot.y - y), dot] as const)
              .filter(([distance, dot]) => distance < dot.radius)
              .sort((a, b) => a[0] - b[0])[0]?.[1].target,
          )
        }
      />
      <InspectButtons />
      <TextSummary />
      <Subtitle />
    </section>
  );
}

function distanceToSegment(a: { x0: number; y0: number; x1: number; y1: number }, x: number, y: number): number {
  const dx = a.x1 - a.x0,
    dy = a.y1 - a.y0,
    s = Math.max(0, Math.min(1, ((x - a.x0) * dx + (y - a.y0) * dy) / (dx * dx + dy * dy || 1)));
  return Math.hypot(a.x0 + s * dx - x, a.y0 + s * dy - y);
}

/** The message sequence diagram, with the quorums below it. */
export function SequencePanel() {
  const rec = recording.value!;
  return (
    <section class="lanes">
      <Filters />
      {!rec.data.rule && (
        <button class="call" onClick={selectLastCall}>
          Show the previous request
        </button>
      )}
      <Canvas
        name="time"
        label="Message sequence diagram"
        draw={(ctx, w, h) => {
          arrows = drawSequenceDiagram(
            ctx,
            recording.value!,
            t.value,
            rec.data.rule ? rec.data.end * 1.06 : (w < 500 ? 36 : 64) * Math.max(1, speed.value / 20),
            w,
            h,
            causallyRelated.value ?? instanceMessages.value,
            hiddenFamilies.value,
          );
        }}
        onPoint={(x, y, _, drag) =>
          !drag &&
          selectTarget(
            arrows
              .map((a) => [distanceToSegment(a, x, y), a.target] as const)
              .filter(([d]) => d < 8)
              .sort((a, b) => a[0] - b[0])[0]?.[1],
          )
        }
      />
      <Quorums />
    </section>
  );
}

/** A text alternative to the slot table, for screen readers. */
const SlotSummary = () => (
  <ul class="visually-hidden">
    {describeSlotTable(recording.value!, t.value).map((sentence) => (
      <li>{sentence}</li>
    ))}
  </ul>
);

/** The log of each node. */
export function LogPanel() {
  const rec = recording.value!;
  return (
    <section class="logs">
      <Canvas
        name="log"
        label="The log of each node"
        draw={(ctx, w, h) => (rec.data.proposals ? drawSlotTable : drawLog)(ctx, recording.value!, t.value, w, h)}
      />
      {rec.data.rule && <SlotSummary />}
      {rec.data.leaderless ? (
        <p class="legend">
          <i class="decided" />
          applied. Replicas may order non-interfering commands differently.
        </p>
      ) : (
        <p class="legend" hidden={!!rec.data.proposals}>
          <i class="empty" />
          empty <i class="voted" />
          voted <i class="decided" />
          decided. A box has the color of the node that proposed it.
        </p>
      )}
    </section>
  );
}

const progressPercent = computed(() => {
  const now = t.value,
    data = recording.value?.data;
  return (data && Math.round((100 * (now - data.start)) / (data.end - data.start))) || 0;
});

/** The whole recording, as a slider. */
export function Timeline() {
  return (
    <Canvas
      name="line"
      label="Timeline of replies, leaders and faults"
      attributes={{ role: "slider", tabIndex: 0, "aria-valuenow": progressPercent }}
      draw={(ctx, w, h) => drawTimeline(ctx, recording.value!, t.value, w, h)}
      onPoint={(x, _, w) => {
        const { start, end } = recording.value!.data;
        seek(start + Math.min(1, Math.max(0, (x - 8) / (w - 16))) * (end - start));
      }}
    />
  );
}
