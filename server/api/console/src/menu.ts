// The pages of the console: their addresses, their place in the menu and the rights they need.

import {
  Activity,
  Archive,
  Cog,
  Database,
  Gauge,
  Globe,
  IdCard,
  HardDrive,
  HeartPulse,
  KeyRound,
  Layers,
  type LucideIcon,
  ScrollText,
  ShieldCheck,
  SlidersHorizontal,
  Timer,
  User,
  Users as People,
  Webhook,
} from "lucide-preact";
import type { ComponentType } from "preact";
import { Groups } from "./access/groups";
import { Keys } from "./access/keys";
import { Policies } from "./access/policies";
import { Users } from "./access/users";
import { Benchmark } from "./benchmark/page";
import { Buckets } from "./buckets/list";
import { Healing } from "./operation/background/healing";
import { Pools } from "./operation/background/pools";
import { Sites } from "./operation/background/sites";
import { Targets } from "./operation/background/targets";
import { Tiers } from "./operation/background/tiers";
import { Workers } from "./operation/background/workers";
import { Drives } from "./operation/drives";
import { Log, Trace } from "./operation/live";
import { Overview } from "./operation/overview";
import { Providers, Settings } from "./operation/settings";

/** `needs` has the admin actions of which the user must be allowed at least one. */
type View = [
  path: string,
  title: string,
  icon: LucideIcon,
  view: ComponentType,
  needs?: string | string[],
];

export const MENU: Record<string, View[]> = {
  Storage: [["buckets", "Buckets", Database, Buckets]],
  Operation: [
    ["overview", "Overview", Gauge, Overview, "ServerInfo"],
    ["drives", "Nodes and drives", HardDrive, Drives, "ServerInfo"],
    ["benchmark", "Benchmark", Timer, Benchmark, "OBDInfo"],
    ["trace", "Trace", Activity, Trace, "ServerTrace"],
    ["log", "Log", ScrollText, Log, "ConsoleLog"],
    ["settings", "Settings", SlidersHorizontal, Settings, ["ConfigUpdate", "KMSKeyStatus"]],
  ],
  Background: [
    ["healing", "Healing", HeartPulse, Healing, ["ServerInfo", "Heal"]],
    ["pools", "Pools", Layers, Pools, ["ServerInfo", "Decommission", "Rebalance"]],
    ["tiers", "Tiers", Archive, Tiers, "ListTier"],
    ["sites", "Sites", Globe, Sites, "SiteReplicationInfo"],
    ["targets", "Notification targets", Webhook, Targets, ["ServerInfo", "ConfigUpdate"]],
    ["workers", "Workers", Cog, Workers, "ServerInfo"],
  ],
  Identity: [
    ["users", "Users", User, Users, "ListUsers"],
    ["groups", "Groups", People, Groups, "ListGroups"],
    ["policies", "Policies", ShieldCheck, Policies, "ListUserPolicies"],
    ["keys", "Access keys", KeyRound, Keys],
    ["providers", "OpenID and LDAP", IdCard, Providers, "ConfigUpdate"],
  ],
};
