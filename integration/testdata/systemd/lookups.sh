# with_lookups COMMAND…: while the command runs, a container looks up web five times a second, each time from a new
# socket. Each lookup sends its query once, and must get the answer within 15 s.
with_lookups() {
	local lookup="nslookup -type=a -retry=1 -timeout=15 web.weft.local."
	docker run -d --name lookups --network weft busybox sh -c "
		until [ -e /tmp/stop ]; do
			{ reply=\$($lookup 2>&1) && echo answered || echo failed: \$reply; } &
			sleep 0.2
		done
		wait"
	until docker logs lookups | grep -q .; do sleep 0.2; done

	"$@"

	docker exec lookups touch /tmp/stop
	docker wait lookups
	docker logs lookups | sort | uniq -c >lookups.txt
	docker rm lookups
	cat lookups.txt
	[ "$(awk '{ print $2 }' lookups.txt)" = answered ]
}
