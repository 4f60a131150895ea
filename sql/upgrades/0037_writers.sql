-- A budget for notifications.

create sequence relay.notify_budget minvalue 0;
comment on sequence relay.notify_budget is
  'The time at which the budget of relay.notify() is full again, in milliseconds since 1970.';
