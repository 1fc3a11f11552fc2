"""What a cluster leaves in the directory from which it was started."""


def besides_logs(folder):
    """Return the names of all files except for logs and certificates."""
    files = (each for each in folder.rglob("*") if each.is_file() and each.suffix != ".log")
    return sorted(each.name for each in files if each.relative_to(folder).parts[0] != "certs")
