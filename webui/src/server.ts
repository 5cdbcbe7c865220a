// Routing and WebSocket connections for `paxoscluster ui`. URLs end in #KEY/VIEW/PATH.
import { signal } from "@preact/signals";

export const SERVER_UNREACHABLE =
  "Cannot reach the web UI server. Start it with paxoscluster ui, and open the address that it prints.";

function decodeSegment(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment; // Someone typed a name that contains a percent sign.
  }
}

const parseRoute = () => location.hash.slice(1).split("/").map(decodeSegment);
export const route = signal(parseRoute()); // [access key, view, ...subpath]
addEventListener("hashchange", () => {
  route.value = parseRoute();
});

export const link = (...path: string[]) => `#${[route.value[0]!, ...path].map(encodeURIComponent).join("/")}`;

/**
 * Connect to a view's endpoint. `onMessage` receives each decoded message, and null on disconnection.
 *
 * If the server refuses the connection, as for an old access key, its only message is `{error: reason}`. Keep that
 * reason on the screen when null follows. In every other case, null means `SERVER_UNREACHABLE`.
 */
export function connect(
  view: string,
  onMessage: (message: any) => void,
): { send(message: unknown): void; close(): void } {
  const socket = new WebSocket(`ws://${location.host}/${view}?key=${encodeURIComponent(route.value[0]!)}`);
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
