"""The server's public interface, components, life cycle and listen addresses."""
