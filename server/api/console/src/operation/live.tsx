// What all nodes tell as it happens: requests, and the log. The newest lines are kept.

import { Activity, Eraser, Pause, Play } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { follow } from "../api/admin";
import { bytes, clock, indented, number } from "../format";
import type { Query } from "../state";
import { Dialog, show } from "../ui/dialog";
import { Check } from "../ui/form";
import { Badge, Button, type Children, Code, Empty, Filter, Page, Problem } from "../ui/parts";
import { type Column, Table } from "../ui/table";

const LINES_MAX = 300;

interface LiveProps<T> {
  title: string;
  about: string;
  call: string;
  query: Query;
  columns: Column<T>[];
  /** What the filter looks into. */
  text: (line: T) => string;
  /** The answer begins with lines of the past. */
  replays?: boolean;
  children?: Children;
}

function Live<T extends { time: string }>(props: LiveProps<T>) {
  const [lines, setLines] = useState<T[]>([]);
  const [state, setState] = useState<"Connecting" | "Live" | "Paused">("Connecting");
  const [error, setError] = useState<Error>();
  const [filter, setFilter] = useState("");
  const matches = useRef<(line: T) => boolean>(() => true);
  matches.current = (line) => props.text(line).toLowerCase().includes(filter.toLowerCase());
  const isPaused = state === "Paused";
  useEffect(() => {
    if (isPaused) return;
    const stop = new AbortController();
    const lost = new Error("The connection to the node was lost. Select Resume to reconnect.");
    const run = async () => {
      setError(undefined);
      // Earlier lines stay until the node has answered.
      let mustClear = props.replays;
      for await (const news of follow<T>(props.call, props.query, stop.signal)) {
        if (mustClear) setLines([]);
        mustClear = false;
        setState((state) => (state === "Paused" ? state : "Live"));
        // Filtered as they come, or a busy server would push out what is looked for.
        const wanted = news
          .filter(matches.current)
          .sort((one, other) => other.time.localeCompare(one.time));
        setLines((before) => [...wanted, ...before].slice(0, LINES_MAX));
      }
      throw lost;
    };
    run().catch((error) => {
      if (stop.signal.aborted) return;
      setError(error instanceof TypeError ? lost : error);
      setState("Paused");
    });
    return () => stop.abort();
  }, [isPaused, JSON.stringify(props.query)]);
  const rows = lines.filter(matches.current);
  return (
    <Page
      title={props.title}
      about={props.about}
      actions={
        <>
          <span role="status">
            <Badge tone={state === "Live" ? "good" : "plain"}>{state}</Badge>
          </span>
          <Button icon={Eraser} onClick={() => setLines([])}>
            Clear
          </Button>
          <Button
            icon={isPaused ? Play : Pause}
            onClick={() => setState(isPaused ? "Connecting" : "Paused")}
          >
            {isPaused ? "Resume" : "Pause"}
          </Button>
        </>
      }
    >
      <Problem error={error} />
      <div class="card">
        <div class="toolbar">
          <Filter label="Filter" value={filter} onChange={setFilter} />
          <div class="row">{props.children}</div>
        </div>
        {rows.length > 0 ? (
          <Table
            label={props.title}
            rows={rows}
            columns={[["Time", (line) => clock(line.time), "mono muted minor"], ...props.columns]}
          />
        ) : (
          <Empty icon={Activity} title="Nothing yet">
            New entries appear here as they arrive.
          </Empty>
        )}
      </div>
    </Page>
  );
}

interface Traced {
  time: string;
  funcname: string;
  nodename: string;
  path: string;
  dur: number;
  bytes: number;
  custom?: { accessKey: string };
  http: { request: { client: string }; response: { statuscode: number } };
}

export function Trace() {
  const [query, setQuery] = useState({ s3: true, internal: false, err: false });
  const status = (one: Traced) => one.http.response.statuscode;
  const open = (one: Traced) =>
    show(
      <Dialog title={one.funcname} shape="drawer">
        <Code label="Trace details">{indented(one)}</Code>
      </Dialog>,
    );
  return (
    <Live<Traced>
      title="Trace"
      about="Live requests on all nodes."
      call="trace"
      query={query}
      text={(one) =>
        [
          one.funcname,
          one.path,
          status(one),
          one.custom?.accessKey,
          one.http.request.client,
          one.nodename,
        ].join(" ")
      }
      columns={[
        [
          "Status",
          (one) => (
            <Badge tone={status(one) < 400 ? "good" : status(one) < 500 ? "warn" : "bad"}>
              {status(one)}
            </Badge>
          ),
        ],
        [
          "Call",
          (one) => (
            <button class="name whole" onClick={() => open(one)}>
              {one.funcname}
            </button>
          ),
        ],
        ["Path", (one) => one.path, "main mono"],
        ["Caller", (one) => one.custom?.accessKey ?? one.http.request.client, "minor"],
        ["Bytes", (one) => bytes(one.bytes), "figure minor"],
        ["Duration", (one) => `${number(one.dur / 1e6)} ms`, "figure minor"],
      ]}
    >
      <Check label="Errors only" onChange={(err) => setQuery({ ...query, err })} />
      <Check
        label="Include admin calls"
        onChange={(internal) => setQuery({ ...query, internal })}
      />
    </Live>
  );
}

interface Logged {
  time: string;
  level: "INFO" | "WARNING" | "ERROR";
  node: string;
  message: string;
  error: { variables: Record<string, string> };
}

const TONES = { INFO: "plain", WARNING: "warn", ERROR: "bad" } as const;

export function Log() {
  const fields = (line: Logged) =>
    Object.entries(line.error.variables)
      .map((field) => field.join("="))
      .join(" ");
  return (
    <Live<Logged>
      title="Log"
      about="Recent log entries from all nodes."
      call="log"
      query={{ limit: LINES_MAX }}
      replays
      text={(line) => [line.level, line.node, line.message, fields(line)].join(" ")}
      columns={[
        ["Level", ({ level }) => <Badge tone={TONES[level]}>{level.toLowerCase()}</Badge>],
        [
          "Message",
          (line) => (
            <>
              {line.message}
              <small class="mono">{fields(line)}</small>
            </>
          ),
          "main",
        ],
        ["Node", (line) => line.node, "figure minor"],
      ]}
    />
  );
}
