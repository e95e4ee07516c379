// Who is signed in. What it says of rights only tidies the pages: the server decides each request.

import { Shared, route } from "../state";
import { call, drawPageToken, json } from "./http";

export interface Session {
  name: string;
  /** Stands for the token in addresses. */
  readToken: string;
  ownsSecret: boolean;
  actions: string[];
  /** The owner of the key. A node of an earlier release omits this and the next three. */
  user?: string;
  isRoot?: boolean;
  /** The key has a policy of its own. */
  isRestricted?: boolean;
  /** The admin actions that the user may apply to itself. */
  ownActions?: string[];
  endpoint: string;
  version: string;
}

export interface Standing {
  session?: Session;
  providers?: { name: string; title: string }[];
  /** Where the operator says that the console is. */
  url?: string | null;
  /** Why nobody is signed in. */
  error?: Error;
}

export const standing = new Shared<Standing | undefined>(undefined);
export const may = (action: string) =>
  standing.value?.session?.actions.includes(`admin:${action}`) ?? false;

export const readToken = () => standing.value?.session?.readToken;

let looks = 0;

async function look(error?: Error) {
  const mine = ++looks;
  const told = await json<Standing>(call("GET", "session")).catch((error) => ({ error }));
  if (mine === looks) standing.set({ error, ...told });
}

export async function signIn(
  shown: { name: string; secret: string } | { attempt: string; query: string },
) {
  await call("POST", "session", {}, { body: JSON.stringify(shown) });
  localStorage.setItem("signed in", String(Date.now()));
  await look(
    new Error("The browser did not store the session cookie. Allow cookies for this site."),
  );
}

export async function signInAt(name: string) {
  await forget();
  const { url, attempt } = await json<{ url: string; attempt: string }>(
    call("POST", "provider", { name }),
  );
  sessionStorage.setItem("attempt", attempt);
  sessionStorage.setItem("wanted", location.hash);
  location.assign(url);
}

/** Without the token the session is over in this browser, whether or not the server answers. */
export async function forget() {
  await call("DELETE", "session").catch(() => {});
  drawPageToken();
  localStorage.removeItem("signed in");
}

export async function signOut() {
  await forget();
  location.replace("./");
}

/** Known without the server. Below a path, only that knows whether the form may be shown. */
export const hasToSignIn = () =>
  !localStorage.getItem("signed in") &&
  location.pathname === "/" &&
  route.value.path !== "returned";

export function begin() {
  addEventListener("sessionend", () => look(new Error("Your session has ended. Sign in again.")));
  // Other tabs follow.
  addEventListener("storage", ({ key }) => (key === "token" || key === "signed in") && look());
  const { path, query } = route.value;
  if (path !== "returned") return look();
  const attempt = sessionStorage.getItem("attempt") ?? "";
  location.replace(sessionStorage.getItem("wanted") || "#/");
  sessionStorage.clear();
  return signIn({ attempt, query: query.toString() }).catch(look);
}
