// The bank view: three interactive clients next to the fault injection controls.
import "./bank.css";
import { signal } from "@preact/signals";
import { openCluster, ClusterActions, LoadingNotice } from "./actions";
import { clients, connectionError, isPending, report, showBank, submit, updateClient } from "./bank_clients";
import type { Call, Form, Outcome } from "./bank_clients";
import type { View } from "./view";

const VERBS = ["deposit", "withdraw", "transfer"];
const ACCOUNTS = ["1", "2", "3"];
const AMOUNT_LENGTH_MAX = 24;
const OUTCOME_SYMBOLS: Record<Outcome, string> = {
  unsent: "…",
  waiting: "…",
  retrying: "…",
  ok: "✓",
  rejected: "✗",
  unknown: "?",
};

const now = signal(0); // Drives the timers of pending requests.

const formatDuration = (ms: number) => (ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`);

function open(): () => void {
  const closeCluster = openCluster();
  const hideBank = showBank();
  const timer = setInterval(() => {
    now.value = Date.now();
  }, 100);
  return () => {
    clearInterval(timer);
    hideBank();
    closeCluster();
  };
}

function describeRequest({ verb, amount, account, to }: Form): string {
  if (verb === "deposit") return `deposit ${amount} into ${account}`;
  return `${verb} ${amount} from ${account}${verb === "transfer" ? ` to ${to}` : ""}`;
}

function describeOutcome({ outcome, text, incarnation }: Call): string {
  if (outcome === "unsent") return "waiting for the web UI server";
  if (outcome === "waiting") return "waiting for a reply";
  // An earlier cluster's answer names balances that no longer exist. Incarnations sort by age.
  if (incarnation && incarnation < (report.value?.position?.incarnation ?? ""))
    return `${outcome === "ok" ? "applied" : "declined"} in an earlier cluster`;
  return text;
}

function CallRow({ call }: { call: Call }) {
  return (
    <li class={call.outcome}>
      <i>{OUTCOME_SYMBOLS[call.outcome]}</i>
      <div title={describeOutcome(call)}>
        <em>{describeRequest(call)}</em> <span>{describeOutcome(call)}</span>
      </div>
      <time aria-hidden={isPending(call)}>
        {formatDuration(Math.max(0, isPending(call) ? now.value - call.startedAt : call.latency))}
      </time>
    </li>
  );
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
  const client = clients.value[index]!;
  const { verb, calls } = client;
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
        submit(index);
      }}
    >
      <p>
        <b>Client {index + 1}</b> {choice("verb", "Operation", VERBS)}
        <input
          aria-label="Amount"
          inputMode="numeric"
          maxLength={AMOUNT_LENGTH_MAX}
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
        {calls.map((call) => (
          <CallRow key={call.key} call={call} />
        ))}
      </ol>
    </form>
  );
}

/** Return the reason why the balances cannot be confirmed, or "" if there is no problem. */
function describeProblem(): string {
  if (connectionError.value) return connectionError.value;
  if (report.value?.state === "unavailable") return "Not confirmed: the cluster is unavailable.";
  return report.value?.problem ? `Not confirmed: a read failed (${report.value.problem}).` : "";
}

function Balances() {
  const isConfirmed = report.value?.state === "confirmed";
  const problem = describeProblem();
  return (
    <div class={isConfirmed ? "balances" : "balances unconfirmed"}>
      <dl>
        {ACCOUNTS.map((account) => (
          <div>
            <dt>Account {account}</dt>
            <dd>{report.value?.balances[account] ?? "–"}</dd>
          </div>
        ))}
        <div class="sum">
          <dt>Total of 1–3</dt>
          <dd>{report.value?.total ?? "–"}</dd>
        </div>
      </dl>
      <p role="status" class={problem ? "fault" : ""}>
        {problem || (isConfirmed ? "" : "Reading the balances …")}
      </p>
    </div>
  );
}

function Bank() {
  if (report.value?.state === "absent") return <p class="muted">{report.value.problem}</p>;
  return (
    <>
      <Balances />
      {clients.value.map((_, index) => (
        <ClientForm index={index} />
      ))}
    </>
  );
}

export const bank: View = { title: "Bank", open, Landing: LoadingNotice, Sidebar: ClusterActions, CenterPanel: Bank };
