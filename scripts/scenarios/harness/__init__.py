"""The nodes, stores, senders, mock and loss checker of all Python checks."""
