// The EPaxos panel, which replaces the log: the instance grid, and the path and dependencies of one instance.
import "./panel.css";
import { computed, signal } from "@preact/signals";
import { getInstanceName, lastIndexAt } from "../recording";
import { inspectedNode, playing, recording, seek, t } from "../state";
import { getViolation } from "../violation";
import { DependencyGraph } from "./graph";
import { STATUSES, getPath, replay, sliceAround, type Instance } from "./model";
import { nameInstance } from "./names";
import { PathDetails } from "./path";

const COLUMNS = 4;

export const selectedInstance = signal("");
recording.subscribe(() => {
  selectedInstance.value = "";
});
playing.subscribe((isPlaying) => {
  if (isPlaying && recording.peek()?.data.live) selectedInstance.value = "";
});

const lastChange = computed(() => lastIndexAt(recording.value?.data.instances ?? [], t.value));
const space = computed(() => replay(recording.value?.data.instances ?? [], lastChange.value, nameInstance));

const isSelectionVisible = computed(() => space.value.instances.has(selectedInstance.value));

/** The messages of the selected instance, which the diagrams highlight. */
export const instanceMessages = computed(() =>
  isSelectionVisible.value
    ? new Set(recording.value!.messages.filter((message) => getInstanceName(message) === selectedInstance.value))
    : null,
);

function select(instance: Instance): void {
  selectedInstance.value = selectedInstance.value === instance.name ? "" : instance.name;
  seek(t.value);
}

/** Choose the instance to explain: the selected one, else the violation's, else a recent slow one, else the newest. */
function chooseFocus(all: Instance[]): Instance | undefined {
  const { nodes, from = -Infinity } = recording.value!.data;
  const violated = getViolation(recording.value!).slots;
  return (
    all.find((instance) => instance.name === selectedInstance.value) ??
    violated.map((name) => all.find((instance) => instance.name === name)).find(Boolean) ??
    all.slice(-nodes.length).findLast((instance) => instance.startedAt >= from && getPath(instance) === "slow") ??
    all.at(-1)
  );
}

function GridRow({ node, all, focus }: { node: number; all: Instance[]; focus?: Instance }) {
  const row = all.filter(({ state }) => state.leader === node).sort((a, b) => a.state.slot - b.state.slot),
    visible = sliceAround(row, focus?.state.leader === node ? row.indexOf(focus) : row.length, COLUMNS);
  return (
    <div class={`row n${node}`}>
      <b>node {node}</b>
      {visible.map((instance) => {
        const status =
            STATUSES[(inspectedNode.value ? instance.byNode.get(inspectedNode.value) : instance.state)?.status ?? 0],
          path = getPath(instance);
        return (
          <button
            key={instance.name}
            class={status}
            aria-pressed={instance === focus}
            aria-label={[`Instance ${instance.name}`, status, path].filter(Boolean).join(", ")}
            onClick={() => select(instance)}
          >
            <span>{instance.name}</span>
            <small data-path={path}>{path}</small>
          </button>
        );
      })}
      {Array.from({ length: COLUMNS - visible.length }, () => (
        <i />
      ))}
    </div>
  );
}

export function EPaxosPanel() {
  if (!recording.value) return null;
  const { nodes } = recording.value.data,
    all = [...space.value.instances.values()],
    focus = chooseFocus(all);
  const findExecutor = ({ state, byNode }: Instance) =>
    [state.leader, ...nodes].find((node) => byNode.get(node)?.component) ?? state.leader;
  return (
    <section class="logs epaxos" aria-label="EPaxos instances">
      <div class="instances">
        <h3>
          <label>
            Instances known to{" "}
            <select
              value={inspectedNode.value ?? 0}
              onChange={(event) => (inspectedNode.value = Number(event.currentTarget.value) || null)}
            >
              <option value={0}>any node</option>
              {nodes.map((node) => (
                <option value={node}>node {node}</option>
              ))}
            </select>
          </label>
        </h3>
        {nodes.map((node) => (
          <GridRow node={node} all={all} focus={focus} />
        ))}
        <p class="note statuses">
          {STATUSES.slice(1).map((status) => (
            <span>
              <i class={status} /> {status}
            </span>
          ))}
        </p>
      </div>
      {focus ? (
        <>
          <PathDetails instance={focus} />
          <DependencyGraph
            space={space.value}
            node={inspectedNode.value || findExecutor(focus)}
            focus={focus}
            onSelect={select}
          />
        </>
      ) : (
        <p class="note">
          No instances yet. Each node proposes commands in its own row. Instances are named replica.slot, and the first
          instance of node {nodes[0]} is {nameInstance(0, 0)}.
        </p>
      )}
    </section>
  );
}
