volumes:
  db:
    x-revoada: { size: 1GiB, copies: 2 }
