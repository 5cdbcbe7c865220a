// Routing and WebSocket connections for `paxoscluster ui`. URLs end in #KEY/VIEW/PATH.
import { signal } from "@preact/signals";

const parseRoute = () => location.hash.slice(1).split("/");
export const route = signal(parseRoute()); // [access key, view, ...subpath]
addEventListener("hashchange", () => {
  route.value = parseRoute();
});

export const link = (...path: string[]) => `#${[route.value[0], ...path].join("/")}`;

/** Connect to a view's endpoint. `onMessage` receives each decoded message, and null on disconnection. */
export function connect(
  view: string,
  onMessage: (message: any) => void,
): { send(message: unknown): void; close(): void } {
  const socket = new WebSocket(`ws://${location.host}/${view}?key=${route.value[0]}`);
  socket.onmessage = (event) => onMessage(JSON.parse(event.data));
  socket.onclose = () => onMessage(null);
  return {
    send: (message) => {
      if (socket.readyState === WebSocket.OPEN) socket.send(JSON.stringify(message));
    },
    close: () => {
      socket.onclose = socket.onmessage = null;
      socket.close();
    },
  };
}
