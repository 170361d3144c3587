# Runs /shared/command for each line on the second serial port, and replies there with its exit status (`vm.rs`).
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/run TMPDIR=/scratch
exec <>/dev/ttyS1 >&0
stty raw -echo
ip link set lo up
dmesg --clear
echo ready

while read -r _; do
	# New files, because a daemon may still have the old ones open.
	rm -f /run/out /run/err
	timeout --kill-after=10 1200 sh /shared/command </dev/null >/run/out 2>/run/err
	status=$?
	if dmesg --read-clear | grep -A 40 -E 'WARNING: CPU|BUG:|Oops' >>/run/err; then
		status=1
	fi
	cp /run/out /run/err /shared/
	echo $status
done
