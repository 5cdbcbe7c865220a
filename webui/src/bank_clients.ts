// The state of the bank view's three clients, which outlives a switch of tabs and a reload.
//
// Each request has an idempotency key, and is stored until its outcome is final. A new connection repeats the pending
// requests, and the cluster answers with the first result of any that it has already applied.
import { computed, effect, signal, untracked } from "@preact/signals";
import { connect, SERVER_UNREACHABLE } from "./server";

/** A point in the history of a cluster. */
interface Position {
  incarnation: string;
  slot: number;
}
/** See `BankReport` in bank.py. */
export interface BankReport {
  state: "absent" | "unavailable" | "stale" | "confirmed";
  problem: string;
  position: Position | null;
  balances: Record<string, string>;
  total: string | null;
}
export interface Form {
  verb: string;
  amount: string;
  account: string;
  to: string;
}
export type Outcome = "unsent" | "waiting" | "retrying" | "ok" | "rejected" | "unknown";
export interface Call extends Form {
  key: string;
  /** The cluster's position when the request was first sent. */
  origin: Position | null;
  startedAt: number;
  latency: number;
  outcome: Outcome;
  text: string;
  /** The cluster that has answered, if any. */
  incarnation?: string;
}
interface Client extends Form {
  repeats: boolean;
  /** Whether a request is pending, or is about to be repeated. */
  isBusy: boolean;
  /** The latest requests, newest first. Only the first can be pending. */
  calls: Call[];
}

const HISTORY_LENGTH = 3;
const REPEAT_INTERVAL_MS = 300;
const RECONNECT_MS = 1000;
const STORAGE_KEY = "bank-clients";

const idle = { repeats: false, isBusy: false, calls: [] };
export const clients = signal<Client[]>([
  { verb: "deposit", amount: "100", account: "1", to: "2", ...idle },
  { verb: "transfer", amount: "10", account: "1", to: "2", ...idle },
  { verb: "transfer", amount: "5", account: "2", to: "3", ...idle },
]);
/** The server's latest report, or null if the current connection has not delivered one. */
export const report = signal<BankReport | null>(null);
export const connectionError = signal("");

const isShown = signal(false);
const needsServer = computed(() => isShown.value || clients.value.some((client) => client.isBusy));
let server: ReturnType<typeof connect> | undefined;
let isStarted = false;

export const isPending = (call: Call | undefined): boolean =>
  call?.outcome === "unsent" || call?.outcome === "waiting" || call?.outcome === "retrying";

export function updateClient(index: number, changes: Partial<Client>): void {
  clients.value = clients.value.with(index, { ...clients.value[index]!, ...changes });
}

function updateLatestCall(index: number, changes: Partial<Call>): void {
  const { calls } = clients.value[index]!;
  updateClient(index, { calls: calls.with(0, { ...calls[0]!, ...changes }) });
}

/** Make a request from the contents of a client's form. */
export function submit(index: number): void {
  const { verb, amount, account, to, calls } = clients.value[index]!;
  const key = `ui-${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;
  const form = { verb, amount, account, to };
  const call: Call = { ...form, key, origin: null, startedAt: Date.now(), latency: 0, outcome: "unsent", text: "" };
  updateClient(index, { isBusy: true, calls: [call, ...calls].slice(0, HISTORY_LENGTH) });
  sendPending(index);
}

/** Send a client's pending request, if it has one and the server is ready. */
function sendPending(index: number): void {
  const call = clients.value[index]!.calls[0];
  if (!isPending(call) || !report.value) return;
  const isRetry = call.outcome !== "unsent";
  // This is stored before the request leaves, so that a reload cannot take a request that was sent for a new one.
  if (!isRetry) updateLatestCall(index, { outcome: "waiting", origin: report.value.position });
  const { key, verb, amount, account, to, origin } = clients.value[index]!.calls[0]!;
  const operation = { verb, amount, account: Number(account), to: Number(to) };
  server!.send({ type: "transaction", client: index, key, ...operation, origin, is_retry: isRetry });
}

function onReply(key: string, reply: Pick<Call, "outcome" | "text" | "incarnation">): void {
  const index = clients.value.findIndex(({ calls }) => calls[0]?.key === key);
  updateLatestCall(index, { ...reply, latency: Date.now() - clients.value[index]!.calls[0]!.startedAt });
  if (reply.outcome === "retrying") return;
  // Further requests would push an unknown outcome out of the history before the user has seen it.
  if (reply.outcome === "unknown") updateClient(index, { repeats: false });
  const finish = () => updateClient(index, { isBusy: false });
  if (!clients.value[index]!.repeats) return finish();
  setTimeout(() => (clients.value[index]!.repeats ? submit(index) : finish()), REPEAT_INTERVAL_MS);
}

const sendVisibility = () => server?.send({ type: "show", is_shown: isShown.peek() });

/** Keep a connection to the server, and return a function that closes it. */
function stayConnected(): () => void {
  let reconnectTimer = 0;
  const openConnection = () => {
    let reason = SERVER_UNREACHABLE;
    server = connect("bank", (message) => {
      if (!message) {
        report.value = null;
        connectionError.value = reason;
        reconnectTimer = setTimeout(openConnection, RECONNECT_MS);
      } else if (message.bank) {
        const isFirst = !report.value;
        report.value = message.bank;
        if (!isFirst) return;
        connectionError.value = "";
        sendVisibility();
        clients.value.forEach((_, index) => sendPending(index));
      } else if (message.reply) {
        onReply(message.key, message.reply);
      } else if (message.error) {
        reason = message.error;
        connectionError.value = reason;
      }
    });
  };
  openConnection();
  return () => {
    clearTimeout(reconnectTimer);
    server?.close();
    server = undefined;
    report.value = null;
    connectionError.value = "";
  };
}

/** Load the clients that this browser tab had before a reload, and store every change from now on. */
function persistClients(): void {
  try {
    const stored: Client[] = JSON.parse(sessionStorage.getItem(STORAGE_KEY)!) ?? clients.value;
    // A reload finishes the pending requests, but must not start new ones.
    clients.value = stored.map((client) => ({ ...client, repeats: false, isBusy: isPending(client.calls[0]) }));
  } catch {
    // The browser denies storage, so the clients last as long as the page.
  }
  effect(() => {
    const text = JSON.stringify(clients.value);
    try {
      sessionStorage.setItem(STORAGE_KEY, text);
    } catch {
      // As above.
    }
  });
}

/** Follow the balances until the returned function is called. Busy clients carry on after that. */
export function showBank(): () => void {
  if (!isStarted) {
    isStarted = true;
    persistClients();
    effect(() => (needsServer.value ? untracked(stayConnected) : undefined));
  }
  const setShown = (value: boolean) => {
    isShown.value = value;
    sendVisibility();
  };
  setShown(true);
  return () => setShown(false);
}
