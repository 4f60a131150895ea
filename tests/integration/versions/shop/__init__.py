"""An application that runs on every supported version. The variable SHOP has its settings, as JSON."""
