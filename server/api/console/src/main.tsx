// The start. Whoever has to sign in sees the form before anything more is asked of the server.

import { type ComponentType, render } from "preact";
import { SignIn } from "./access/sign-in";
import { type Session, begin, hasToSignIn, standing } from "./api/session";
import { Shared } from "./state";
import { followTheme } from "./theme";
import { Problem } from "./ui/parts";

const rest = new Shared<{ Frame?: ComponentType<{ session: Session }>; Banner?: ComponentType }>(
  {},
);

const NoFrame = () => <Problem error={new Error("The console failed to load. Reload the page.")} />;

function App() {
  const [now, { Frame, Banner }] = [standing.use(), rest.use()];
  if (!now) return null;
  if (now.session) return Frame && <Frame key={now.session.name} session={now.session} />;
  return (
    <>
      {Banner && <Banner />}
      <SignIn {...now} />
    </>
  );
}

function loadRest() {
  begin();
  import("./frame").then(
    (loaded) => rest.set(loaded),
    () => rest.set({ Frame: NoFrame }),
  );
}

followTheme();
if (hasToSignIn()) {
  standing.set({});
  requestAnimationFrame(() => requestAnimationFrame(loadRest));
} else {
  loadRest();
}
render(<App />, document.getElementById("app")!);
