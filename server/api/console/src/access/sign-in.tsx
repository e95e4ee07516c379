// Signing in, and changing one's own secret.

import { LogIn } from "lucide-preact";
import { useLayoutEffect } from "preact/hooks";
import { admin } from "../api/admin";
import { type Standing, forget, signIn, signInAt, standing } from "../api/session";
import { FormDialog } from "../ui/dialog";
import { Field, type Values, useSubmit } from "../ui/form";
import { Button, Problem } from "../ui/parts";

export const Brand = () => (
  <span class="brand">
    <svg aria-hidden="true" viewBox="0 0 32 32">
      <path fill="#14b8a6" d="M16 1.5l7 4v8l-7 4-7-4v-8z" />
      <path fill="#0f766e" d="M8.2 15l7 4v8l-7 4-7-4v-8z" />
      <path fill="#64748b" d="M23.8 15l7 4v8l-7 4-7-4v-8z" />
    </svg>
    Basalt
  </span>
);

export function SignIn({ providers = [], url, error }: Standing) {
  const form = useSubmit(async (values) => {
    await forget();
    await signIn({ name: values.text("name").trim(), secret: values.text("secret") });
  });
  const leave = (name: string) =>
    signInAt(name).catch((error) => standing.set({ providers, url, error }));
  useLayoutEffect(() => {
    document.title = "Sign in · Basalt";
    document.querySelector("input")?.focus();
  }, []);
  // Below a path, S3 may share the origin; the server keeps stored pages out only where it knows that.
  const here = new URL(".", location.href);
  if (here.pathname !== "/" && (!url || new URL(`${url}/`).href !== here.href)) {
    const unknown = new Error(
      `To sign in here, set MINIO_BROWSER_REDIRECT_URL=${here} on every node.`,
    );
    return (
      <main class="sign-in">
        <Brand />
        <Problem error={error ?? unknown} />
      </main>
    );
  }
  return (
    <main class="sign-in">
      <Brand />
      <form class="card stack" onSubmit={form.onSubmit}>
        <h1>Sign in</h1>
        <Field label="User or access key" name="name" autocomplete="username" required />
        <Field
          label="Password or secret key"
          name="secret"
          type="password"
          autocomplete="current-password"
          required
        />
        {!form.isBusy && <Problem error={form.error ?? error} />}
        <button class="button primary" aria-disabled={form.isBusy}>
          Sign in
        </button>
        {providers.length > 0 && <p class="or">or</p>}
        {providers.map(({ name, title }) => (
          <Button icon={LogIn} onClick={() => leave(name)}>
            Continue with {title.replace(/^identity_openid:?/, "") || "OpenID"}
          </Button>
        ))}
      </form>
      {!isSecureContext && (
        <small>This connection is not encrypted. Use it on a network that you trust.</small>
      )}
    </main>
  );
}

export function OwnSecret({ name }: { name: string }) {
  const change = async (values: Values) => {
    const secret = values.text("secret");
    if (secret !== values.text("again")) throw new Error("The new secrets do not match.");
    await signIn({ name, secret: values.text("present") });
    await admin("PUT", "add-user", { accessKey: name }, { secretKey: secret, status: "enabled" });
    await signIn({ name, secret });
  };
  return (
    <FormDialog title="Change your secret" done="Secret changed" onSubmit={change}>
      <Field
        label="Current secret"
        name="present"
        type="password"
        autocomplete="current-password"
        required
      />
      <Field
        label="New secret"
        name="secret"
        type="password"
        minLength={8}
        required
        hint="This ends your other sessions and invalidates your shared links."
      />
      <Field label="Confirm new secret" name="again" type="password" required />
    </FormDialog>
  );
}
