"""Windows, through the standard library and pywin32."""
