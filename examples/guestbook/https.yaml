services:
  web:
    x-ports: ["guestbook.internal:8000/https"]
