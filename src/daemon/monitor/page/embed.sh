#!/bin/sh
# embed.sh FOLDER: prints the status page, with its style and scripts inside, as C (daemon/monitor/page.h).
set -eu
cd "$1"
page=$(cat parts.js fleet.js map.js versions.js steps.js page.js | sed -e '/^<style>$/r page.css' -e '/^<script>$/r /dev/stdin' page.html)
echo '#include "daemon/monitor/page.h"'
echo 'const unsigned char gw_page_text[] = {'
printf '%s\n' "$page" | od -An -v -tu1 | sed 's/[0-9][0-9]*/&,/g'
echo '0};'
