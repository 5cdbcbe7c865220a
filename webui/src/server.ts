// The way to `paxoscluster page`. Its address ends with #KEY/PART/PLACE.
import { signal } from "@preact/signals";

const read = () => location.hash.slice(1).split("/");
export const place = signal(read()); // the key, the part, and where in that part
addEventListener("hashchange", () => { place.value = read(); });

export const link = (...to: string[]) => `#${[place.value[0], ...to].join("/")}`;

/** Connect to a part of the server. `hear` gets what it tells; null: it is gone. */
export function connect(part: string, hear: (told: any) => void): { tell(message: unknown): void; close(): void } {
  const socket = new WebSocket(`ws://${location.host}/${part}?key=${place.value[0]}`);
  socket.onmessage = (event) => hear(JSON.parse(event.data));
  socket.onclose = () => hear(null);
  return {
    tell: (message) => { if (socket.readyState === WebSocket.OPEN) socket.send(JSON.stringify(message)); },
    close: () => { socket.onclose = socket.onmessage = null; socket.close(); },
  };
}
