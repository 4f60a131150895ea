"""The checks that try a bridge before it is installed. They only read, and lock no row of the table."""
