// The bank view: three interactive clients next to the fault injection controls.
import "./bank.css";
import { signal } from "@preact/signals";
import { openCluster, ClusterActions, LoadingNotice } from "./actions";
import type { View } from "./view";
import { connect } from "./server";

type Outcome = "waiting" | "ok" | "rejected" | "unknown";
interface Reply {
  id: number;
  outcome: Outcome;
  text: string;
  balances: Record<string, number>;
}
interface Call {
  description: string;
  startedAt: number;
  latency: number;
  outcome: Outcome;
  text: string;
}
interface Client {
  verb: string;
  amount: string;
  account: string;
  to: string;
  repeats: boolean;
  isBusy: boolean;
  calls: Call[]; /* newest first */
}

const VERBS = ["deposit", "withdraw", "transfer"],
  ACCOUNTS = ["1", "2", "3"],
  HISTORY_LENGTH = 3;
const REPEAT_INTERVAL_MS = 300;
const OUTCOME_SYMBOLS: Record<Outcome, string> = { waiting: "…", ok: "✓", rejected: "✗", unknown: "?" };

const idle = { repeats: false, isBusy: false, calls: [] };
const clients = signal<Client[]>([
  { verb: "deposit", amount: "100", account: "1", to: "2", ...idle },
  { verb: "transfer", amount: "10", account: "1", to: "2", ...idle },
  { verb: "transfer", amount: "5", account: "2", to: "3", ...idle },
]);
const balances = signal<Record<string, number>>({});
const now = signal(0); // Drives the timers of pending requests.
const errorMessage = signal("");

let server: ReturnType<typeof connect>,
  lastRequestId = 0,
  isRefreshing = false,
  isStale = false;
const pendingRequests = new Map<number, (reply: Reply) => void>();

const updateClient = (client: number, changes: Partial<Client>) => {
  clients.value = clients.value.map((current, i) => (i === client ? { ...current, ...changes } : current));
};
const formatDuration = (ms: number) => (ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`);
const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

function request(client: number, command: string): Promise<Reply> {
  server.send({ client, id: ++lastRequestId, command });
  return new Promise((resolve) => pendingRequests.set(lastRequestId, resolve));
}

/** Read all balances, repeating if another request completed in the meantime. */
async function refreshBalances(client: number): Promise<void> {
  isStale = true;
  if (isRefreshing) return;
  isRefreshing = true;
  while (isStale) {
    isStale = false;
    const replies = await Promise.all(ACCOUNTS.map((account) => request(client, `balance ${account}`)));
    if (!isStale) balances.value = Object.assign({}, ...replies.map((reply) => reply.balances));
  }
  isRefreshing = false;
}

async function submit(client: number): Promise<void> {
  do {
    const { verb, account, to, amount, calls } = clients.value[client]!,
      isTransfer = verb === "transfer";
    const description = `${verb} ${amount} ${verb === "deposit" ? "into" : "from"} ${account}${isTransfer ? ` to ${to}` : ""}`;
    const call: Call = { description, startedAt: performance.now(), latency: 0, outcome: "waiting", text: "" };
    updateClient(client, { isBusy: true, calls: [call, ...calls].slice(0, HISTORY_LENGTH) });
    const { outcome, text } = await request(client, `${verb} ${account} ${isTransfer ? to : ""} ${amount}`);
    updateClient(client, {
      calls: [{ ...call, outcome, text, latency: performance.now() - call.startedAt }, ...calls].slice(
        0,
        HISTORY_LENGTH,
      ),
    });
    void refreshBalances(client);
    if (clients.value[client]!.repeats) await sleep(REPEAT_INTERVAL_MS);
  } while (clients.value[client]!.repeats);
  updateClient(client, { isBusy: false });
}

function open(): () => void {
  const close = openCluster(),
    timer = setInterval(() => {
      now.value = performance.now();
    }, 100);
  clients.value = clients.value.map((client) => ({ ...client, ...idle }));
  isRefreshing = false;
  errorMessage.value = "";
  server = connect("bank", (message) => {
    if (message?.clients) void refreshBalances(0);
    if (message?.id) {
      pendingRequests.get(message.id)?.(message);
      pendingRequests.delete(message.id);
    }
    if (message?.error) errorMessage.value = message.error;
  });
  return () => {
    clearInterval(timer);
    server.close();
    close();
  };
}

function Choice(props: { label: string; value: string; options: string[]; onChange: (value: string) => void }) {
  return (
    <select
      aria-label={props.label}
      value={props.value}
      onChange={(event) => props.onChange(event.currentTarget.value)}
    >
      {props.options.map((option) => (
        <option>{option}</option>
      ))}
    </select>
  );
}

function ClientForm({ index }: { index: number }) {
  const client = clients.value[index]!,
    { verb, calls } = client;
  const choice = (name: "verb" | "account" | "to", label: string, options: string[]) => (
    <Choice
      label={label}
      value={client[name]}
      options={options}
      onChange={(value) => updateClient(index, { [name]: value })}
    />
  );
  return (
    <form
      aria-label={`Client ${index + 1}`}
      onSubmit={(event) => {
        event.preventDefault();
        void submit(index);
      }}
    >
      <p>
        <b>Client {index + 1}</b> {choice("verb", "Operation", VERBS)}
        <input
          aria-label="Amount"
          inputMode="numeric"
          value={client.amount}
          onInput={(event) => updateClient(index, { amount: event.currentTarget.value })}
        />
        {verb === "deposit" ? "into" : "from"} {choice("account", "Account", ACCOUNTS)}{" "}
        {verb === "transfer" && <>to {choice("to", "To account", ACCOUNTS)}</>}
        <button disabled={client.isBusy}>Send</button>
        <label>
          <input
            type="checkbox"
            checked={client.repeats}
            onChange={(event) => updateClient(index, { repeats: event.currentTarget.checked })}
          />{" "}
          repeat
        </label>
      </p>
      <ol aria-live={client.repeats ? "off" : "polite"}>
        {calls.map(({ description, outcome, text, startedAt, latency }) => (
          <li class={outcome}>
            <i>{OUTCOME_SYMBOLS[outcome]}</i>
            <em>{description}</em>
            <span>
              {text.replace(/\d{4,}/g, (amount) => Number(amount).toLocaleString("en")) || "waiting for a reply"}
            </span>
            <time>{formatDuration(outcome === "waiting" ? Math.max(0, now.value - startedAt) : latency)}</time>
          </li>
        ))}
      </ol>
    </form>
  );
}

function Bank() {
  if (errorMessage.value) return <p class="muted">{errorMessage.value}</p>;
  const amounts = Object.values(balances.value),
    isIdle = clients.value.every(({ calls }) => calls[0]?.outcome !== "waiting");
  return (
    <>
      <dl>
        {ACCOUNTS.map((account) => (
          <div>
            <dt>Account {account}</dt>
            <dd>{balances.value[account]?.toLocaleString("en") ?? "–"}</dd>
          </div>
        ))}
        <div class="sum">
          <dt>Total</dt>
          <dd>{isIdle && amounts.length ? amounts.reduce((sum, amount) => sum + amount).toLocaleString("en") : "…"}</dd>
        </div>
      </dl>
      {clients.value.map((_, index) => (
        <ClientForm index={index} />
      ))}
    </>
  );
}

export const bank: View = { title: "Bank", open, Landing: LoadingNotice, Sidebar: ClusterActions, CenterPanel: Bank };
