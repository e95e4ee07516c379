// Light or dark: as the system is, unless the person has chosen.

const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = () => (prefersDark.matches ? "dark" : "light");
const applyTheme = () => {
  document.documentElement.dataset.theme = localStorage.getItem("theme") ?? systemTheme();
};

/** Switched back, it follows the system again. */
export function switchTheme() {
  const other = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
  if (other === systemTheme()) localStorage.removeItem("theme");
  else localStorage.setItem("theme", other);
  applyTheme();
}

export function followTheme() {
  prefersDark.addEventListener("change", applyTheme);
  applyTheme();
}
