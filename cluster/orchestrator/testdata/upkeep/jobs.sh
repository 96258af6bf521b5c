# The rows of the table in cluster/orchestrator/docs/maintenance.md.
# trial.sh counts the failed requests and the restarts of each job, and then
# checks the pods. Each job can run alone.

reinstall() { # PACKAGE...
	local package
	for package; do dpkg -i /var/cache/apt/archives/"$package"_*.deb >/dev/null; done
}

main_pid() { systemctl show --value -p MainPID "$1"; }

# Packages and units

job_needrestart() {
	reinstall libc6
	needrestart -l -r a 2>&1 | tee needrestart.log
	grep -q 'systemctl restart.* systemd-journald' needrestart.log
	grep -q 'libc.*deleted' "/proc/$(main_pid orchestrator-pods)/maps"
}

job_systemd() {
	reinstall systemd
	systemctl daemon-reload
	systemctl daemon-reexec
}

job_runtime() {
	reinstall runc crun
	deploy on-crun s1
	deploy on-runc w1
}

job_daemons() {
	systemctl restart systemd-journald dbus
	systemctl restart systemd-{logind,resolved,oomd,networkd} # they have lost their bus
}

job_pods_unit() {
	fails systemctl restart orchestrator-pods
	fails systemctl stop orchestrator-pods
}

job_isolate() { systemctl isolate multi-user.target; }

job_killall() {
	kill "$(main_pid w1-pods)"
	await_answers
	systemctl is-active w1-pods
}

job_tmpfiles() {
	printf 'e %s - - - 0\n' /tmp /var/tmp >/etc/tmpfiles.d/00-all-is-old.conf
	touch /tmp/old
	systemd-tmpfiles --create --clean --remove
	[ ! -e /tmp/old ]
}

job_logrotate() {
	logrotate --force /etc/logrotate.conf
	journalctl --quiet --rotate --vacuum-time=1s
}

# The network

job_networkd() {
	systemctl restart systemd-networkd
	await_answers
	networkctl reconfigure eth0
}

job_netplan() {
	install -m 600 /dev/stdin /etc/netplan/eth0.yaml <<-EOF
		network: {version: 2, ethernets: {eth0: {addresses: [10.0.0.1/24], routes: [{to: default, via: 10.0.0.254}]}}}
	EOF
	netplan apply
}

job_networkmanager() {
	systemctl start NetworkManager
	await_answers
	systemctl restart NetworkManager
	await_answers

	nmcli -t device | grep '^cp' >devices.log
	fails grep -v unmanaged devices.log
	systemctl stop NetworkManager
}

job_udev() {
	systemctl restart systemd-udevd
	udevadm trigger --settle --action=add --subsystem-match=net
}

job_sysctl() {
	printf '%s\n' net.ipv4.ip_forward=0 'net.ipv4.conf.*.rp_filter=1' >/etc/sysctl.d/90-hardened.conf
	sysctl --quiet --system
	await_answers
	systemctl restart systemd-sysctl
	rm /etc/sysctl.d/90-hardened.conf
}

job_resolver() {
	echo 'nameserver 10.0.0.254' >/etc/resolv.new
	mv /etc/resolv.new /etc/resolv.conf
	await ask_near resolve/outside.test.
}

list_node_tables() { nft --handle list ruleset | grep '^table inet clusterparts'; }

job_nftables() {
	local before
	before=$(list_node_tables)
	follow maintenance.md 'Configure nftables'

	systemctl start nftables
	systemctl reload nftables
	systemctl restart nftables
	systemctl stop nftables
	[ "$(list_node_tables)" = "$before" ]
}

job_flush() {
	touch gap
	{ echo 'flush ruleset' && nft list ruleset; } >saved.nft
	nft flush ruleset
	await_answers

	expose stubborn 10.96.0.13 30013
	await busybox wget -q -O - http://10.0.0.1:30013
	nft -f saved.nft
	sleep 5
	busybox wget -q -O - http://10.0.0.1:30013
}

# The two firewalls accept what maintenance.md lists.
job_firewalld() {
	cat >/etc/firewalld/zones/public.xml <<-EOF
		<zone>
		  <port port="7000" protocol="tcp"/><port port="6443" protocol="tcp"/>
		  <rule family="ipv4"><source address="10.244.0.0/16"/><destination address="169.254.53.53"/><accept/></rule>
		</zone>
	EOF
	cat >/etc/firewalld/policies/pods.xml <<-EOF
		<policy target="CONTINUE">
		  <ingress-zone name="ANY"/><egress-zone name="ANY"/>
		  <rule family="ipv4"><source address="10.244.0.0/16"/><accept/></rule>
		  <rule family="ipv4"><destination address="10.244.0.0/16"/><accept/></rule>
		</policy>
	EOF

	systemctl start firewalld
	firewall-cmd --reload
	systemctl restart firewalld
	await nft list chain inet firewalld filter_FWD_policy_pods
	await_health
	systemctl stop firewalld
}

job_ufw() {
	ufw allow 6443,7000/tcp
	ufw allow from 10.244.0.0/16 to 169.254.53.53
	ufw route allow to 10.244.0.0/16

	ufw --force enable
	ufw reload
	await_health
	ufw disable
}

# The program

# return_to_earlier_unit leaves the pods as unprotected as that release did.
return_to_earlier_unit() {
	cp orchestrator.earlier /etc/systemd/system/orchestrator.service
	rm -r /run/systemd/system/orchestrator-pods.service.d
	systemctl daemon-reload
	[ "$(systemctl show --value -p RefuseManualStop orchestrator-pods)" = no ]
}

supervisor_is_upgraded() {
	[ "/proc/$(head -n 1 /sys/fs/cgroup/system.slice/orchestrator-pods.service/keeper/cgroup.procs)/exe" -ef /usr/local/bin/orchestrator ]
}

job_earlier_unit() {
	return_to_earlier_unit
	systemctl restart orchestrator
	await is_ready
	job_pods_unit
}

job_upgrade() {
	# The same code in another file, which differs in its last byte.
	cp --remove-destination /usr/local/bin/orchestrator orchestrator.next
	echo >>orchestrator.next
	mv orchestrator.next orchestrator

	follow runbooks.md 'Upgrade one node'
	await supervisor_is_upgraded
}

job_library() {
	local pods
	printf '#!/bin/sh\nexec sleep infinity\n' | install /dev/stdin /usr/local/bin/node
	cp clusterparts.earlier /etc/systemd/system/clusterparts.service
	systemctl start clusterparts
	pods=$(main_pid clusterparts-pods)

	cp clusterparts.service /etc/systemd/system
	systemctl daemon-reload
	systemctl restart clusterparts
	fails systemctl restart clusterparts-pods
	[ "$(main_pid clusterparts-pods)" = "$pods" ]

	systemctl stop clusterparts
	systemd-run -p Conflicts=clusterparts-pods.service -p After=clusterparts-pods.service true
	fails systemctl is-active clusterparts-pods
}

# The whole machine

job_clock() {
	local step
	for step in '+2 hours' '-4 hours' '+2 hours'; do
		date -s "$step"
		sleep 10
		await_answers
	done
}

# The worker and the client must run on, so the guest itself cannot be suspended.
job_suspension() {
	local unit
	ip -n lan link set s1 nomaster
	for unit in orchestrator{,-pods}; do echo 1 >"/sys/fs/cgroup/system.slice/$unit.service/cgroup.freeze"; done
	sleep 120
	for unit in orchestrator{,-pods}; do echo 0 >"/sys/fs/cgroup/system.slice/$unit.service/cgroup.freeze"; done
	ip -n lan link set s1 master switch

	sleep 35 # in which a node could be declared lost
}

job_stop() {
	orchestrator stop
	fails pgrep -f '^/web (near|stubborn)'
	fails systemctl is-active orchestrator
	systemctl start orchestrator
}

job_move() {
	mkfs.ext4 -q /ssd 2G
	echo '/ssd /mnt/ssd ext4 loop' >>/etc/fstab
	mount --mkdir /mnt/ssd

	follow runbooks.md "Move the node's directory to another disk"
	rm -r /var/lib/orchestrator
	await ask_near write/after-the-move
	find /mnt/ssd -name after-the-move | grep .
}

job_reboot() { follow maintenance.md 'Reboot a machine'; }

job_sudden_reboot() {
	[ -e rebooted ] || reboot_guest
	grep -qx 'signalled near' /events/log
	grep -qx 'signalled stubborn' /events/log
}
