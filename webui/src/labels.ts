// Labels for the messages of the sequence diagram, placed wherever they do not overlap.
import { palette } from "./colors";
import { getInstanceName, type Message } from "./recording";
import { isIntroduced } from "./terms";

export interface MessageLine {
  message: Message;
  x0: number;
  y0: number;
  x1: number;
  y1: number;
}

const HEIGHT = 13;
const POSITIONS = [0.5, 0.25, 0.75, 0.37, 0.63, 0.13, 0.87]; // Fractions of a line's length, in order of preference.
const PIXELS_PER_LINE_MIN = 12; // In denser traffic, a label could belong to any of several lines.
const PRIORITIES: Record<string, number> = { "phase 1": 0, recovery: 0, election: 1, heartbeat: 3 };
const ROUTINE_PRIORITY = 2;
const priority = ({ message }: MessageLine) => PRIORITIES[message.kind[1]] ?? ROUTINE_PRIORITY;

/** Return the alternative labels of a message, longest first. */
function labelsFor(message: Message): string[] {
  const {
      kind: [name, family],
      rnd,
    } = message,
    instance = getInstanceName(message);
  if (!isIntroduced(name)) return [];
  if (instance) return [`${name} ${instance}`, name];
  return family === "phase 1" && rnd >= 0 ? [`${name} ${rnd}`, name] : [name];
}

/** Label as many lines as fit between `left` and `right`, starting with those of a leader change. */
export function drawLabels(
  ctx: CanvasRenderingContext2D,
  lines: MessageLine[],
  lanes: number[],
  left: number,
  right: number,
): void {
  const colors = palette(),
    isDense = lines.length * PIXELS_PER_LINE_MIN > right - left,
    placed: { x: number; y: number; half: number }[] = [];
  ctx.font = "500 10.5px 'Inter Variable', system-ui, sans-serif";
  ctx.textAlign = "center";
  ctx.textBaseline = "middle";
  const place = ({ message, x0, y0, x1, y1 }: MessageLine, text: string) => {
    const half = ctx.measureText(text).width / 2 + 2;
    for (const position of POSITIONS) {
      const anchor = x0 + (x1 - x0) * position,
        x = Math.max(left + half, Math.min(right - half, anchor)),
        y = y0 + (y1 - y0) * position;
      if (anchor < left || Math.min(Math.abs(y - y0), Math.abs(y - y1)) < HEIGHT / 2 + 2) continue;
      if (lanes.some((lane) => Math.abs(y - lane) < HEIGHT / 2 + 2)) continue; // It would seem to belong to that node.
      if (placed.some((box) => Math.abs(box.x - x) < box.half + half && Math.abs(box.y - y) < HEIGHT)) continue;
      placed.push({ x, y, half });
      ctx.fillStyle = colors.page;
      ctx.fillRect(x - half, y - HEIGHT / 2, 2 * half, HEIGHT);
      ctx.fillStyle = message.isLost ? colors.fault : (colors.nodeText[message.src] ?? colors.mutedText);
      ctx.fillText(text, x, y + 0.5);
      return true;
    }
    return false;
  };
  const candidates = lines.filter((line) => !isDense || priority(line) < ROUTINE_PRIORITY);
  for (const line of candidates.sort((a, b) => priority(a) - priority(b)))
    labelsFor(line.message).some((text) => place(line, text));
}
