#!/bin/sh
# The demo's page: the serving machine, and a counter in the database.
visits=$(printf 'INCR visits\r\nQUIT\r\n' | timeout 5 nc db 6379 | sed -n 's/^:\([0-9]*\).*/\1/p')
printf 'Content-Type: text/html; charset=utf-8\r\nCache-Control: no-store\r\n\r\n'
echo "<h1>$GREETING from $MACHINE</h1>"
echo "<p>Visits: ${visits:-unknown, because the database is unavailable}</p>"
