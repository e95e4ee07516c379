// The script of runbooks.html, which follows the console's theme.

import { followTheme } from "./theme";

followTheme();
