// A count of promises, votes or acknowledgments.
import "./protocol.css";
import type { ComponentChildren } from "preact";

/** One circle per node, filled if the node is counted. */
export function Tally(props: { title: string; nodes: number[]; counted: number[]; children: ComponentChildren }) {
  return (
    <p class="tally">
      <b>{props.title}</b>
      <span role="img" aria-label={`Counted nodes: ${props.counted.join(", ") || "none"}`}>
        {props.nodes.map((node) => (
          <i class={props.counted.includes(node) ? `counted n${node}` : ""} data-node={node} />
        ))}
      </span>
      <span>{props.children}</span>
    </p>
  );
}
