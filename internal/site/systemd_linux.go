package site

import (
	"context"
	"io"
)

// systemdScript makes systemd the first process of a part of the machine, with no units but the program's.
// There is no journal: systemd writes to the console, and the node's log is copied there too.
const systemdScript = `cd /etc/systemd/system
for name in sysinit basic network network-online multi-user shutdown; do
	printf '[Unit]\nDefaultDependencies=no\n' >$name.target
done
mkdir $0.service.d
cat >$0.service.d/test.conf <<END
[Service]
Environment=$1=$(printenv $1) PATH=$PATH
StandardOutput=append:$HOME.log
END

# systemd would give each machine the real machine's name.
cat /proc/sys/kernel/hostname >/run/hostname
[ ! -e /etc/hostname ] || mount --bind /run/hostname /etc/hostname

touch $HOME.log
tail -f $HOME.log | while read -r line; do printf '%s| %s\n' "${HOME##*/}" "$line"; done &

echo +cpu +memory +pids >/sys/fs/cgroup/cgroup.subtree_control
mkdir /sys/fs/cgroup/system
cat >/run/init <<'END'
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id # the new /proc has that of the real machine
umount /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup
export container=box SYSTEMD_GENERATOR_PATH=/none
export SYSTEMD_UNIT_PATH=/run/systemd/transient:/run/systemd/system:/etc/systemd/system
exec /usr/lib/systemd/systemd --unit=basic.target --log-target=console --log-level=warning --show-status=no
END
exec unshare --pid --fork --mount-proc sh -ec \
	'echo 0 >/sys/fs/cgroup/system/cgroup.procs; exec unshare --cgroup sh -e /run/init'`

// EnterSystemd comes before a command that is to see the processes, mounts and cgroups of the machine's systemd.
const EnterSystemd = `nsenter --mount --pid --cgroup ` +
	`--target "$(head -n 1 /sys/fs/cgroup/system/init.scope/cgroup.procs)" `

// StartSystemd gives the machine a systemd, and waits for it. The machine must have an /etc/systemd/system of its own,
// and cgroup v2. Call StartSystemd only in a virtual machine, since systemd changes settings of the kernel.
func (m *Machine) StartSystemd(ctx context.Context, console io.Writer) error {
	program := m.site.program
	_, err := m.Start(ctx, nil, console, "sh", "-ec", systemdScript, program.Name, program.variable("CONFIG"))
	if err != nil {
		return err
	}

	return RepeatUntilNil(ctx, func(ctx context.Context) error {
		_, err := m.Run(ctx, nil, EnterSystemd+"systemctl is-active basic.target | grep -x active")
		return err
	})
}
