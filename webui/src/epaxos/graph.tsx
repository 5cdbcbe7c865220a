// The dependency graph of one node, as an arc diagram whose vertices are in execution order.
import { recording } from "../state";
import { COMMITTED, STATUSES, dependsOn, sliceAround, type Instance, type InstanceSpace } from "./model";
import { nameDeps } from "./names";

const VERTICES_MAX = 7;
const WIDTH = 300,
  HEIGHT = 144,
  AXIS = HEIGHT / 2,
  RADIUS = 16; // Half the height of a vertex.

/** Return the name of an uncommitted instance that `root` transitively depends on, if one is known. */
function findBlocker(space: InstanceSpace, node: number, root: Instance, pending: Instance[]): string | undefined {
  const reachable = new Set([root]);
  for (const instance of reachable) {
    const state = instance.byNode.get(node)!;
    if (state.status < COMMITTED) return instance.name;
    for (const other of pending) if (dependsOn(state, other.state)) reachable.add(other);
  }
  return [...reachable]
    .flatMap((instance) => nameDeps(instance.byNode.get(node)!.deps))
    .find((name) => space.instances.get(name)?.byNode.has(node) === false);
}

export function DependencyGraph(props: {
  space: InstanceSpace;
  node: number;
  focus: Instance;
  onSelect: (instance: Instance) => void;
}) {
  const { space, node, focus } = props,
    local = (instance: Instance) => instance.byNode.get(node)!;
  const executed = space.executed.get(node) ?? [],
    pending = [...space.instances.values()].filter(
      (instance) => instance.byNode.has(node) && local(instance).status <= COMMITTED,
    ),
    all = [...executed, ...pending],
    visible = sliceAround(
      all,
      all.includes(focus) ? all.indexOf(focus) : all.length,
      VERTICES_MAX - (focus.name.length > 5 ? 2 : 0),
    );
  const stride = Math.min(64, WIDTH / visible.length),
    x = (instance: Instance) => (visible.indexOf(instance) + 0.5) * stride;
  const componentOf = (instance: Instance) =>
    executed.filter((other) => local(other).component === local(instance).component);

  function explainOrder(): string {
    if (!focus.byNode.has(node)) return `No state of ${focus.name} is recorded on this node.`;
    if (local(focus).status < COMMITTED) return `${focus.name} cannot execute until it commits here.`;
    if (local(focus).status === COMMITTED)
      return `${focus.name} waits for ${findBlocker(space, node, focus, pending) ?? "its dependencies"} to commit here.`;
    if (recording.value!.data.rule) return ""; // A counterexample omits instances and may break the ordering rules.
    const size = componentOf(focus).length;
    return size > 1
      ? `${focus.name} is in a cycle of ${size} (shaded), which executes by seq, then by instance number.`
      : `${focus.name} executed after all of its dependencies.`;
  }

  function drawEdge(from: Instance, to: Instance) {
    const side = x(to) < x(from) ? -1 : 1, // Edges to earlier instances run above the axis.
      y = AXIS + side * RADIUS,
      [x0, x1] = [x(from) + side * 6, x(to) - side * 6],
      bend = y + side * (18 + Math.abs(x1 - x0) * 0.2);
    return (
      <g class={`edge ${from === focus ? `focus n${from.state.leader}` : ""}`} data-edge={`${from.name} ${to.name}`}>
        <path d={`M${x0} ${y}C${x0} ${bend} ${x1} ${bend} ${x1} ${y + side * 5}`} />
        <polygon points={`${x1},${y} ${x1 - 3.5},${y + side * 7} ${x1 + 3.5},${y + side * 7}`} />
      </g>
    );
  }

  /** Return the latest visible dependency on each command leader, which implies the earlier ones. */
  function visibleDeps(from: Instance): Instance[] {
    const deps = visible.filter((to) => dependsOn(local(from), to.state));
    return deps.filter(
      ({ state }) => !deps.some((other) => other.state.replica === state.replica && other.state.slot > state.slot),
    );
  }

  return (
    <div class="graph">
      <h3>Dependencies and execution order on node {node}</h3>
      <svg
        viewBox={`0 0 ${WIDTH} ${HEIGHT}`}
        role="img"
        aria-label={visible.map((instance) => `${instance.name} ${STATUSES[local(instance).status]}`).join(", ")}
      >
        {visible.map((instance) => {
          const component = componentOf(instance),
            members = component.filter((other) => visible.includes(other));
          return (
            component.length > 1 &&
            members[0] === instance && (
              <rect
                class="cycle"
                x={x(instance) - stride / 2 + 1}
                width={members.length * stride - 2}
                y={AXIS - 26}
                height={52}
                rx={9}
              />
            )
          );
        })}
        {visible
          .toSorted((a, b) => Number(a === focus) - Number(b === focus))
          .map((from) => visibleDeps(from).map((to) => drawEdge(from, to)))}
        {visible.map((instance) => (
          <g
            class={`vertex n${instance.state.leader} ${STATUSES[local(instance).status]} ${instance === focus ? "focus" : ""}`}
            transform={`translate(${x(instance)} ${AXIS})`}
            onClick={() => props.onSelect(instance)}
          >
            <rect x={3 - stride / 2} width={stride - 6} y={-RADIUS} height={2 * RADIUS} rx={6} />
            <text y={-2}>{instance.name}</text>
            <text y={11} class="seq">
              seq {local(instance).seq}
            </text>
          </g>
        ))}
      </svg>
      <p>
        <span class="note">Arrows point to dependencies. Solid boxes executed from left to right.</span>{" "}
        {explainOrder()}
      </p>
    </div>
  );
}
