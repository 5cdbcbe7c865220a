// Sampled protocol variables. See `paxos_twisted.observability.recording.protocol_state`.

export type SlotValue = [slot: number, rnd: number, value: number];

export interface PaxosState {
  type: "paxos";
  crnd: number;
  rnd: number;
  adu: number;
  quorum: number;
  votes: SlotValue[];
}

export interface Phase1State {
  type: "phase1";
  crnd: number;
  quorum: number;
  is_done: boolean;
  first: number;
  stop: number;
  sampled_stop: number;
  promises: Record<number, SlotValue[]>;
}

export interface BackupState {
  type: "backup";
  view: number;
  members: number[];
  role: string;
  adu: number;
  entries: SlotValue[];
  acked: Record<number, number>;
  /** Absent from the samples of nodes that run an older version. */
  start?: number;
}

export type ProtocolState = PaxosState | Phase1State | BackupState;
