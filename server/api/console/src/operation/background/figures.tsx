// How the pages on background work show figures, progress, errors and commands.

import { duration, exactMoment } from "../../format";
import { Bar, type Children, Code } from "../../ui/parts";
import { lastError } from "./activity";

type Format = (value: number) => string;

export const known = (value: number | undefined, format: Format) =>
  value === undefined ? "Unknown" : format(value);

export const perSecond = (value: number | undefined, format: Format) =>
  value === undefined ? "Measuring…" : `${format(value)}/s`;

export function timeLeft(seconds: number | undefined): string {
  if (seconds === undefined) return "Measuring…";
  if (seconds === 0) return "–";
  return seconds === Infinity ? "Not shrinking" : duration(seconds);
}

export const percent = (ratio: number) => `${Math.min(100, Math.floor(100 * ratio))} %`;

/** Omits the figures that are `false`. */
export const Figures = ({ of }: { of: Record<string, Children> }) => (
  <dl class="statistics">
    {Object.entries(of).map(
      ([name, value]) =>
        value !== false && (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ),
    )}
  </dl>
);

export const Share = ({ done, of, format }: { done: number; of: number; format: Format }) => (
  <>
    {format(done)} <small>of {format(of)}</small>
  </>
);

export const Progress = ({ label, ratio }: { label: string; ratio?: number }) =>
  ratio === undefined ? null : (
    <div class="field">
      <span class="row apart">
        <span>{label}</span>
        <strong>{percent(ratio)}</strong>
      </span>
      <Bar label={label} value={ratio} of={1} />
    </div>
  );

/** The most recent error of these instances. The server keeps it after recovery. */
export function LastErrorOf({
  all,
  label = "Last error",
}: {
  all: Parameters<typeof lastError>[0];
  label?: string;
}) {
  const error = lastError(all);
  return error ? (
    <p class="last-error">
      <small>
        {label} · {exactMoment(error.time)} · {error.node}
      </small>
      {error.message}
    </p>
  ) : null;
}

export const Command = (props: { purpose: string; children: string }) => (
  <div class="field">
    <span class="muted">{props.purpose}:</span>
    <Code label={props.purpose}>{props.children}</Code>
  </div>
);

export const Requires = (props: { what: string; action: string }) => (
  <p class="note plain">
    To see {props.what}, you need the admin:{props.action} permission.
  </p>
);
