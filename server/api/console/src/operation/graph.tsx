// Lines over time. The legend tells the values under the pointer, or else the newest.

import { useState } from "preact/hooks";
import { clock } from "../format";
import { Card } from "../ui/parts";

interface GraphProps {
  title: string;
  about: string;
  times: number[];
  lines: Record<string, number[]>;
  /** From one unit to the next. */
  base: 1000 | 1024;
  format: (value: number) => string;
  /** Why there are no samples, if waiting does not help. */
  whyEmpty?: string;
}

/** The next figure above that is round in its unit. */
function ceiling(value: number, base: number): number {
  const unit = base ** Math.floor(Math.log(Math.max(value, 1)) / Math.log(base));
  const steps = [1, 2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600];
  return unit * (steps.find((step) => step * unit >= value) ?? base);
}

export function Graph({ title, about, times, lines, base, format, whyEmpty }: GraphProps) {
  const [pointer, setPointer] = useState<number>();
  if (times.length < 2)
    return (
      <Card title={title} about={about}>
        <p class="empty muted">{whyEmpty ?? "Collecting the first samples."}</p>
      </Card>
    );
  const [first, last] = [times[0], times.at(-1)!];
  const peak = Math.max(...Object.values(lines).flat());
  const top = ceiling(peak, base);
  const x = (at: number) => (100 * (times[at] - first)) / (last - first);
  const shown = Math.round((pointer ?? 1) * (times.length - 1));
  const point = (event: PointerEvent) => {
    const { left, width } = (event.currentTarget as Element).getBoundingClientRect();
    setPointer(Math.min(1, Math.max(0, (event.clientX - left) / width)));
  };
  const legend = Object.entries(lines).map(([name, values], line) => (
    <span class={`legend line-${line}`}>
      {name} <strong>{format(values[shown])}</strong>
    </span>
  ));
  return (
    <Card
      title={title}
      about={pointer === undefined ? about : `At ${clock(times[shown])}`}
      actions={legend}
    >
      <div
        class="graph"
        role="img"
        aria-label={`${title} from ${clock(first)} to ${clock(last)}: at most ${format(peak)}`}
      >
        <div class="scale">
          {[top, top / 2, 0].map((value) => (
            <span>{format(value)}</span>
          ))}
        </div>
        <svg
          viewBox="0 0 100 100"
          preserveAspectRatio="none"
          onPointerMove={point}
          onPointerLeave={() => setPointer(undefined)}
        >
          <path
            class="grid"
            d={`M0 0H100M0 50H100M0 100H100${pointer === undefined ? "" : `M${x(shown)} 0V100`}`}
          />
          {Object.values(lines).map((values, line) => {
            const points = values
              .map((value, at) => `${x(at)},${100 - (100 * value) / top}`)
              .join(" ");
            return (
              <g class={`line-${line}`}>
                <polygon points={`0,100 ${points} 100,100`} />
                <polyline points={points} />
              </g>
            );
          })}
        </svg>
        <div class="times">
          {[first, (first + last) / 2, last].map((at) => (
            <span>{clock(at)}</span>
          ))}
        </div>
      </div>
    </Card>
  );
}
