"""What operators do with entities: restart them, list, read, delete, back up and restore states, forget hosts."""
