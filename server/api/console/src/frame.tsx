// The frame around all views, and which view an address means.

import { LockKeyhole, LogOut, Menu, SunMoon } from "lucide-preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { Brand, OwnSecret } from "./access/sign-in";
import { type Session, may, signOut } from "./api/session";
import "./main"; // See build.js.
import { MENU } from "./menu";
import { Uploads } from "./objects/uploads";
import { Banner } from "./operation/banner";
import { href, route } from "./state";
import { switchTheme } from "./theme";
import { Overlays, show } from "./ui/dialog";
import { Empty, IconButton, Page } from "./ui/parts";

export { Banner };

const isAllowed = ([, , , , needs]: (typeof MENU)[string][number]) =>
  !needs || [needs].flat().some(may);

export function Frame({ session }: { session: Session }) {
  const { path, query } = route.use();
  const [isOpen, setOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  const views = Object.values(MENU).flat();
  const view = views.find((view) => view[0] === path) ?? views[0];
  const [current, title, , Current, needs] = view;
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
            const allowed = views.filter(isAllowed);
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
        <Banner />
        {isAllowed(view) ? (
          <Current />
        ) : (
          <Page title={title}>
            <Empty icon={LockKeyhole} title="Your policies do not allow this page">
              It needs the permission admin:{[needs].flat().join(" or admin:")}.
            </Empty>
          </Page>
        )}
      </main>
      <Uploads />
      <Overlays />
    </div>
  );
}
