"""What several applications need. They import each other only through this package."""
