// Tables, and lists that are short enough to be filtered in the page.

import { SearchX } from "lucide-preact";
import { useState } from "preact/hooks";
import type { Load } from "../state";
import { Button, type Children, Empty, Filter, Loaded } from "./parts";

/** Classes: `main` takes the room, `figure` stands right, `minor` is left out on phones. */
export type Column<T> = [title: Children, cell: (row: T) => Children, classes?: string];

export const actions = <T,>(cell: (row: T) => Children): Column<T> => [
  <span class="unseen">Actions</span>,
  cell,
  "actions",
];

export function Table<T>(props: {
  label: string;
  rows: T[];
  columns: Column<T>[];
  name?: (row: T) => string;
  /** Where space is short, each row becomes a block with labelled cells. */
  isStacked?: boolean;
}) {
  return (
    <div
      class={props.isStacked ? "table stacked" : "table"}
      tabIndex={0}
      role="group"
      aria-label={props.label}
    >
      <table>
        <thead>
          <tr>
            {props.columns.map(([title, , classes]) => (
              <th scope="col" class={classes}>
                {title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {props.rows.map((row) => (
            <tr key={props.name?.(row)}>
              {props.columns.map(([title, cell, classes]) => (
                <td class={classes} data-label={props.isStacked ? title : undefined}>
                  {cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

const ROWS_AT_ONCE = 200;

export function List<T>(props: {
  label: string;
  load: Load<T[]>;
  name: (row: T) => string;
  columns: Column<T>[];
  empty: Children;
  isStacked?: boolean;
}) {
  const [filter, setFilter] = useState("");
  const [limit, setLimit] = useState(ROWS_AT_ONCE);
  return (
    <div class="card">
      <Loaded load={props.load}>
        {(all) => {
          if (all.length === 0) return props.empty;
          const rows = all.filter((row) =>
            props.name(row).toLowerCase().includes(filter.toLowerCase()),
          );
          return (
            <>
              <div class="toolbar">
                <Filter
                  label={`Filter ${props.label.toLowerCase()}`}
                  value={filter}
                  onChange={setFilter}
                />
                <span class="muted" role="status">
                  {rows.length} of {all.length}
                </span>
              </div>
              {rows.length > 0 ? (
                <Table {...props} rows={rows.slice(0, limit)} />
              ) : (
                <Empty icon={SearchX} title="Nothing matches" />
              )}
              {rows.length > limit && (
                <footer>
                  <Button onClick={() => setLimit(limit + ROWS_AT_ONCE)}>Show more</Button>
                </footer>
              )}
            </>
          );
        }}
      </Loaded>
    </div>
  );
}
