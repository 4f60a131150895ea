"""`relay compare`: our records of some rows beside those that the present producer has written for them."""
