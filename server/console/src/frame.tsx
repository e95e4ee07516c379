// The frame around all views, and which view an address means.

import {
  Activity,
  Database,
  Gauge,
  IdCard,
  HardDrive,
  KeyRound,
  LockKeyhole,
  LogOut,
  type LucideIcon,
  Menu,
  ScrollText,
  ShieldCheck,
  SlidersHorizontal,
  SunMoon,
  User,
  Users as People,
} from "lucide-preact";
import type { ComponentType } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { Groups } from "./access/groups";
import { Keys } from "./access/keys";
import { Policies } from "./access/policies";
import { Brand, OwnSecret } from "./access/sign-in";
import { Users } from "./access/users";
import { type Session, may, signOut } from "./api/session";
import { Buckets } from "./buckets/list";
import "./main"; // See build.js.
import { Uploads } from "./objects/uploads";
import { Drives } from "./operation/drives";
import { Log, Trace } from "./operation/live";
import { Overview } from "./operation/overview";
import { Providers, Settings } from "./operation/settings";
import { href, route } from "./state";
import { switchTheme } from "./theme";
import { Overlays, show } from "./ui/dialog";
import { IconButton } from "./ui/parts";

/** `needs` is the admin action without which the menu leaves it out. */
type View = [path: string, title: string, icon: LucideIcon, view: ComponentType, needs?: string];

const MENU: Record<string, View[]> = {
  Storage: [["buckets", "Buckets", Database, Buckets]],
  Operation: [
    ["overview", "Overview", Gauge, Overview, "ServerInfo"],
    ["drives", "Nodes and drives", HardDrive, Drives, "ServerInfo"],
    ["trace", "Trace", Activity, Trace, "ServerTrace"],
    ["log", "Log", ScrollText, Log, "ConsoleLog"],
    ["settings", "Settings", SlidersHorizontal, Settings, "ConfigUpdate"],
  ],
  Identity: [
    ["users", "Users", User, Users, "ListUsers"],
    ["groups", "Groups", People, Groups, "ListGroups"],
    ["policies", "Policies", ShieldCheck, Policies, "ListUserPolicies"],
    ["keys", "Access keys", KeyRound, Keys],
    ["providers", "OpenID and LDAP", IdCard, Providers, "ConfigUpdate"],
  ],
};

export function Frame({ session }: { session: Session }) {
  const { path, query } = route.use();
  const [isOpen, setOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  const views = Object.values(MENU).flat();
  const [current, , , Current] = views.find((view) => view[0] === path) ?? views[0];
  // As after a link to another page: keyboards and screen readers begin at the new content.
  useLayoutEffect(() => {
    main.current!.focus();
    scrollTo(0, 0);
  }, [current, query.get("bucket"), query.get("prefix") ?? "", query.has("settings")]);
  return (
    <div class="frame">
      <header class={`side ${isOpen ? "open" : ""}`}>
        <button class="button skip" onClick={() => main.current!.focus()}>
          Skip to content
        </button>
        <div class="side-head">
          <Brand />
          <button
            class="icon-button"
            aria-label="Menu"
            aria-expanded={isOpen}
            onClick={() => setOpen(!isOpen)}
          >
            <Menu />
          </button>
        </div>
        <nav aria-label="Main" onClick={() => setOpen(false)}>
          {Object.entries(MENU).map(([section, views]) => {
            const allowed = views.filter(([, , , , needs]) => !needs || may(needs));
            return (
              allowed.length > 0 && (
                <>
                  <p>{section}</p>
                  {allowed.map(([path, title, Icon]) => (
                    <a href={href(path)} aria-current={path === current ? "page" : undefined}>
                      <Icon />
                      {title}
                    </a>
                  ))}
                </>
              )
            );
          })}
        </nav>
        <div class="account">
          <div>
            <strong title={session.name}>{session.name}</strong>
            <small>Basalt {session.version}</small>
          </div>
          {session.ownsSecret && (
            <IconButton
              icon={LockKeyhole}
              label="Change your secret"
              onClick={() => show(<OwnSecret name={session.name} />)}
            />
          )}
          <IconButton icon={SunMoon} label="Switch between light and dark" onClick={switchTheme} />
          <IconButton icon={LogOut} label="Sign out" onClick={signOut} />
        </div>
      </header>
      <main ref={main} tabIndex={-1}>
        <Current />
      </main>
      <Uploads />
      <Overlays />
    </div>
  );
}
