// What pages are put together from.

import { CircleAlert, type LucideIcon, Search } from "lucide-preact";
import type { ComponentChildren as Children } from "preact";
import { useEffect, useId } from "preact/hooks";
import type { Load } from "../state";

export type { Children };
export type Tone = "good" | "warn" | "bad" | "plain";

export function Page(props: {
  title: string;
  about?: Children;
  actions?: Children;
  children: Children;
}) {
  useEffect(() => {
    document.title = `${props.title} · Basalt`;
  }, [props.title]);
  return (
    <>
      <header class="page-head">
        <div>
          <h1>{props.title}</h1>
          {props.about && <p class="muted">{props.about}</p>}
        </div>
        <div class="row">{props.actions}</div>
      </header>
      {props.children}
    </>
  );
}

export function Card(props: {
  title: string;
  about?: Children;
  actions?: Children;
  children?: Children;
}) {
  const id = useId();
  return (
    <section class="card" aria-labelledby={id}>
      <header>
        <div>
          <h2 id={id}>{props.title}</h2>
          {props.about && <p class="muted">{props.about}</p>}
        </div>
        <div class="row">{props.actions}</div>
      </header>
      {props.children}
    </section>
  );
}

/** One of several items in a card. */
export const Subsection: typeof Card = (props) => (
  <div class="subsection stack" role="group" aria-label={props.title}>
    <div class="row apart">
      <div>
        <h3>{props.title}</h3>
        {props.about && <p class="muted">{props.about}</p>}
      </div>
      <div class="row">{props.actions}</div>
    </div>
    {props.children}
  </div>
);

interface ButtonProps {
  icon?: LucideIcon;
  kind?: "primary" | "danger";
  disabled?: boolean;
  onClick: () => unknown;
}

export const Button = ({
  icon: Icon,
  kind,
  children,
  ...rest
}: ButtonProps & { children: Children }) => (
  <button type="button" class={`button ${kind ?? ""}`} {...rest}>
    {Icon && <Icon />}
    {children}
  </button>
);

export const IconButton = ({
  icon: Icon,
  label,
  ...rest
}: ButtonProps & { icon: LucideIcon; label: string }) => (
  <button type="button" class="icon-button" aria-label={label} title={label} {...rest}>
    <Icon />
  </button>
);

export const Badge = (props: { tone?: Tone; children: Children }) => (
  <span class={`badge ${props.tone ?? "plain"}`}>{props.children}</span>
);

export const Badges = ({ of }: { of: string[] }) =>
  of.length > 0 ? (
    <span class="row tight">
      {of.map((one) => (
        <Badge>{one}</Badge>
      ))}
    </span>
  ) : (
    <span class="muted">None</span>
  );

export const Enabled = ({ is }: { is: boolean }) => (
  <Badge tone={is ? "good" : "warn"}>{is ? "Enabled" : "Disabled"}</Badge>
);

export const Problem = ({ error }: { error?: Error }) =>
  error ? (
    <p class="note bad" role="alert">
      <CircleAlert />
      {error.message}
    </p>
  ) : null;

export function Loaded<T>({ load, children }: { load: Load<T>; children: (data: T) => Children }) {
  if (load.error) return <Problem error={load.error} />;
  if (!("data" in load))
    return (
      <p class="loading" role="status">
        Loading…
      </p>
    );
  return <>{children(load.data as T)}</>;
}

export const Empty = ({
  icon: Icon,
  ...props
}: {
  icon: LucideIcon;
  title: string;
  children?: Children;
}) => (
  <div class="empty">
    <Icon />
    <strong>{props.title}</strong>
    <p class="muted">{props.children}</p>
  </div>
);

export const Bar = (props: { label: string; value: number; of: number; tone?: Tone }) => (
  <progress class={props.tone} aria-label={props.label} value={props.value} max={props.of || 1} />
);

export const Facts = ({ of }: { of: [string, Children][] }) => (
  <dl class="facts">
    {of.map(([name, value]) => (
      <>
        <dt>{name}</dt>
        <dd>{value}</dd>
      </>
    ))}
  </dl>
);

export const Tabs = (props: {
  label: string;
  current: string;
  tabs: [title: string, to: string][];
}) => (
  <nav class="tabs" aria-label={props.label}>
    {props.tabs.map(([title, to]) => (
      <a href={to} aria-current={title === props.current ? "page" : undefined}>
        {title}
      </a>
    ))}
  </nav>
);

export const Filter = (props: {
  label: string;
  value: string;
  onChange: (value: string) => void;
}) => (
  <div class="filter">
    <Search />
    <input
      type="search"
      aria-label={props.label}
      placeholder={props.label}
      value={props.value}
      onInput={(event) => props.onChange(event.currentTarget.value)}
    />
  </div>
);

export const Code = (props: { label: string; children: string }) => (
  <pre tabIndex={0} role="group" aria-label={props.label}>
    {props.children}
  </pre>
);
