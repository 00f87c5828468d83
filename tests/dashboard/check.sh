#!/usr/bin/env bash
# Type-checks and lints the dashboard's page. With --write, also formats it.
set -euo pipefail
cd "$(dirname "$0")/../.."
. buildroot/cache.sh

tools=$cache_root/dashboard-$(content_key <tests/dashboard/package-lock.json)
if [ ! -e "$tools/ready" ]; then
    mkdir -p "$tools"
    cp tests/dashboard/package*.json "$tools"
    npm ci --prefix "$tools" --ignore-scripts --no-audit --no-fund
    touch "$tools/ready"
fi
PATH=$tools/node_modules/.bin:$PATH
cd src/admin/client/dashboard/page
biome check --error-on-warnings --indent-style=space --line-width=110 "$@" ./*.{js,ts,css}
tsc --noEmit --strict --allowJs --checkJs --skipLibCheck --target es2023 --module es2022 ./*.{js,ts}
