"""Many operations at two sizes, each beside a reference if it has a fair one."""
