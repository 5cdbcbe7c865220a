// EPaxos instances at a point in time. See `paxos_twisted.observability.recording.instance_recorder` for the recorded fields.

export const STATUSES = ["unknown", "pre-accepted", "accepted", "committed", "executed"];
export const COMMITTED = 3;
const CHANGES_REPLAYED_MAX = 4000; // Bounds the work per frame.

export interface Tally {
  step: "wait" | "fast" | "accept";
  fast_quorum: number;
  recipients: number[];
  awaited: number[];
  replies: Record<number, [deps: number[], seq: number]>;
}

export interface InstanceState {
  leader: number;
  replica: number;
  slot: number;
  status: number;
  deps: number[];
  seq: number;
  command: string;
  ballot?: number;
  is_noop?: boolean;
  minimum_deps?: number[];
  tally?: Tally;
  component?: string;
}

export interface InstanceChange {
  t: number;
  node: number;
  epoch: number;
  instance: InstanceState | null;
}

export interface Instance {
  name: string;
  startedAt: number;
  /** The most advanced state on any node. */
  state: InstanceState;
  byNode: Map<number, InstanceState>;
  minimumDeps: Map<number, number[]>;
  /** The command leader's initial attributes and its latest tally. */
  proposal?: Tally & { deps: number[]; seq: number };
  /** The highest ballot joined before the first commit. A ballot above 0 is a recovery. */
  ballot: number;
}

export interface InstanceSpace {
  /** Instances by name, oldest first. */
  instances: Map<string, Instance>;
  /** The execution order of each node. */
  executed: Map<number, Instance[]>;
}

/** Rebuild the recent instances of the latest epoch from the changes up to index `last`. */
export function replay(
  changes: InstanceChange[],
  last: number,
  nameInstance: (replica: number, slot: number) => string,
): InstanceSpace {
  const recent = changes.slice(Math.max(0, last - CHANGES_REPLAYED_MAX), last + 1),
    latestEpoch = Math.max(...recent.map((change) => change.epoch));
  const instances = new Map<string, Instance>(),
    executed = new Map<number, Instance[]>();
  for (const { t, node, epoch, instance: state } of recent) {
    if (epoch !== latestEpoch) continue;
    if (!state) {
      executed.delete(node);
      for (const instance of instances.values()) instance.byNode.delete(node);
      continue;
    }
    const name = nameInstance(state.replica, state.slot);
    if (!instances.has(name))
      instances.set(name, { name, startedAt: t, state, byNode: new Map(), minimumDeps: new Map(), ballot: 0 });
    const instance = instances.get(name)!;
    if (instance.state.status < COMMITTED) instance.ballot = Math.max(instance.ballot, state.ballot ?? 0);
    if (state.status > instance.state.status) instance.state = state;
    instance.byNode.set(node, state);
    if (state.minimum_deps) instance.minimumDeps.set(node, state.minimum_deps);
    if (state.tally) instance.proposal = { ...state.tally, deps: state.deps, seq: state.seq };
    if (state.component) (executed.get(node) ?? executed.set(node, []).get(node)!).push(instance);
  }
  return { instances, executed };
}

/** Return an instance's path, or "" if it is not chosen yet or was not recorded. */
export function getPath({ ballot, proposal }: Instance): "fast" | "slow" | "recovery" | "" {
  return ballot ? "recovery" : proposal?.step === "fast" ? "fast" : proposal?.step === "accept" ? "slow" : "";
}

/** Return whether `state` depends on `other`. A dependency includes all earlier slots of the same command leader. */
export const dependsOn = (state: InstanceState, other: InstanceState) =>
  other.slot <= (state.deps[other.replica] ?? -1);

/** Return up to `size` consecutive items around an index. */
export function sliceAround<T>(items: T[], index: number, size: number): T[] {
  const start = Math.max(0, Math.min(index - (size >> 1), items.length - size));
  return items.slice(start, start + size);
}
