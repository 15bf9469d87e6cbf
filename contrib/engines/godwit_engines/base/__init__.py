"""What all other packages use: strided geometry, finding tensors, turns with the daemon, and notices."""
