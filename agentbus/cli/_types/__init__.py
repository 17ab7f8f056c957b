"""The message types that commands need in order to convert between JSON and protobuf."""
