"""The delivery guarantees, for each way in which a message can enter the relay."""
