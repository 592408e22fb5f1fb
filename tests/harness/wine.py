"""Whether the tests run under Wine, which starts programs slowly and reports no closed UDP ports."""

import ctypes
import sys

WINE = sys.platform == "win32" and hasattr(ctypes.windll.ntdll, "wine_get_version")
