// The start. Whoever has to sign in sees the form before anything more is asked of the server.

import { type ComponentType, render } from "preact";
import { SignIn } from "./access/sign-in";
import { type Session, begin, hasToSignIn, standing } from "./api/session";
import { Shared } from "./state";
import { followTheme } from "./theme";
import { Problem } from "./ui/parts";

const frame = new Shared<ComponentType<{ session: Session }>>(() => null);

const NoFrame = () => <Problem error={new Error("The console failed to load. Reload the page.")} />;

function App() {
  const [now, Frame] = [standing.use(), frame.use()];
  if (!now) return null;
  return now.session ? <Frame key={now.session.name} session={now.session} /> : <SignIn {...now} />;
}

function loadRest() {
  begin();
  import("./frame").then(
    ({ Frame }) => frame.set(Frame),
    () => frame.set(NoFrame),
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
