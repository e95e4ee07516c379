// The pages of the console: their addresses, their place in the menu and the rights they need.

import {
  Activity,
  Database,
  Gauge,
  IdCard,
  HardDrive,
  KeyRound,
  type LucideIcon,
  ScrollText,
  ShieldCheck,
  SlidersHorizontal,
  Timer,
  User,
  Users as People,
} from "lucide-preact";
import type { ComponentType } from "preact";
import { Groups } from "./access/groups";
import { Keys } from "./access/keys";
import { Policies } from "./access/policies";
import { Users } from "./access/users";
import { Benchmark } from "./benchmark/page";
import { Buckets } from "./buckets/list";
import { Drives } from "./operation/drives";
import { Log, Trace } from "./operation/live";
import { Overview } from "./operation/overview";
import { Providers, Settings } from "./operation/settings";

/** `needs` is the admin action without which the menu leaves it out. */
type View = [path: string, title: string, icon: LucideIcon, view: ComponentType, needs?: string];

export const MENU: Record<string, View[]> = {
  Storage: [["buckets", "Buckets", Database, Buckets]],
  Operation: [
    ["overview", "Overview", Gauge, Overview, "ServerInfo"],
    ["drives", "Nodes and drives", HardDrive, Drives, "ServerInfo"],
    ["benchmark", "Benchmark", Timer, Benchmark, "OBDInfo"],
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
