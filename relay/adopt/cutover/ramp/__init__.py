"""A ramp raises a cut-over's share step by step while its health checks pass, and lowers the share if they fail."""
