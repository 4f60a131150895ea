package shop;

public record OrderPaid(long id) {}
