"""Still images, image sequences and image stacks, and their color metadata."""
