package main

import (
	"bufio"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"example.com/released/internal/check"
)

const (
	serverAddr    = "10.0.0.1"
	workerAddr    = "10.0.0.101"
	newWorkerAddr = "10.0.0.102"
)

// enterCgroups begins each script that runs on a machine.
const enterCgroups = `set -e; for dir in $CGROUPS; do echo 0 >"$dir/$CHILD/cgroup.procs"; done; `

// bootScript is the first process of a machine. Its arguments are the host name, the directory that becomes /var/lib, and
// the hierarchies of cgroups of version 1.
const bootScript = `set -e
mount -t proc proc /proc
echo "$1" >/proc/sys/kernel/hostname
mount --bind "$2" /var/lib
shift 2

umount -l /sys
mount -t sysfs sysfs /sys
if [ $# = 0 ]; then
	mount -t cgroup2 cgroup2 /sys/fs/cgroup
	echo 0 >/sys/fs/cgroup/programs/cgroup.procs
else
	mount -t tmpfs tmpfs /sys/fs/cgroup
fi
for names; do
	dir=/sys/fs/cgroup/${names#name=}
	mkdir "$dir"
	mount -t cgroup -o "$names" cgroup "$dir"
	case $names in *,*) for name in $(echo "$names" | tr , ' '); do ln -s "$dir" "/sys/fs/cgroup/$name"; done ;; esac
done

for dir in /run /dev/shm /var/log; do mount -t tmpfs tmpfs $dir; done
mknod -m 666 /run/null c 1 3
mount --bind /run/null /dev/null
touch /run/resolv.conf
[ ! -e /etc/resolv.conf ] || mount --bind /run/resolv.conf /etc/resolv.conf
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
mount --make-rshared /

echo up
sleep 100000 &
wait # which also reaps orphans`

// site is the network 10.0.0.0/24, which leads nowhere. This process is on it as 10.0.0.254.
type site struct {
	dir   string
	boots int
}

func openSite(dir string) *site {
	check.Nil(os.Chdir(dir))
	check.Nil(os.WriteFile("config.yaml", []byte(`metrics: ":9100"`), 0o600))
	check.Nil(os.Mkdir("bin", 0o700))
	check.Nil(os.Symlink(os.Getenv("BIN")+"/orchestrator", "bin/orchestrator"))

	shell(`ip link set lo up
		ip link add switch type bridge
		ip addr add 10.0.0.254/24 dev switch
		ip link set switch up`)

	return &site{dir: dir}
}

// shell runs a script outside the machines, and returns its output.
func shell(script string) string {
	return mustRun(exec.Command("sh", "-ec", script), script)
}

func mustRun(cmd *exec.Cmd, script string) string {
	var stderr strings.Builder
	cmd.Stderr = &stderr

	output, err := cmd.Output()
	if err != nil {
		log.Fatalf("%s: %v\n%s%s", script, err, output, &stderr)
	}

	return strings.TrimSpace(string(output))
}

// machine is a set of namespaces and a cgroup. It sees the files of the real machine, but has its own /var/lib.
type machine struct {
	name    string
	site    *site
	cgroups []string
	cable   string
	first   *exec.Cmd
	node    *exec.Cmd
	logFile string
}

// boot starts a machine whose /var/lib is the directory disk, within the site's directory.
func (s *site) boot(name, addr, disk string) *machine {
	s.boots++
	m := &machine{name: name, site: s, cable: fmt.Sprint("cable", s.boots), logFile: disk + ".log"}

	check.Nil(os.MkdirAll(disk, 0o755))
	args := []string{"-c", enterCgroups + `exec unshare --cgroup sh -c "$0" boot "$@"`, bootScript, name, disk}

	for names, parent := range cgroupParents() {
		dir := filepath.Join(parent, fmt.Sprint(filepath.Base(s.dir), "-", s.boots))
		makeCgroup(dir)
		makeCgroup(dir + "/programs")

		m.cgroups = append(m.cgroups, dir)
		if names != "" {
			args = append(args, names)
		}
	}

	m.first = exec.Command("sh", args...)
	m.first.Env = m.environment(".")
	m.first.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:   syscall.CLONE_NEWPID | syscall.CLONE_NEWNET | syscall.CLONE_NEWIPC | syscall.CLONE_NEWUTS,
		Unshareflags: syscall.CLONE_NEWNS,
	}
	console := check.Must(m.first.StdoutPipe())
	m.first.Stderr = m.first.Stdout
	check.Nil(m.first.Start())

	said, _ := bufio.NewReader(console).ReadString('\n')
	check.That(name+" boots", said == "up\n", said)

	shell(fmt.Sprintf(`ip link add %[1]s type veth peer name eth0 netns %[2]d
		ip link set %[1]s master switch up
		ip neigh flush dev switch`, m.cable, m.first.Process.Pid))
	m.run(`ip link set lo up
		ip addr add ` + addr + `/24 dev eth0
		ip link set eth0 up
		ip route add default via 10.0.0.254`)

	return m
}

func (m *machine) environment(childCgroup string) []string {
	return []string{
		"PATH=" + m.site.dir + "/bin:" + os.Getenv("PATH"),
		"ORCHESTRATOR_CONFIG=" + m.site.dir + "/config.yaml",
		"CGROUPS=" + strings.Join(m.cgroups, " "),
		"CHILD=" + childCgroup,
	}
}

// command returns a script that is to run on the machine, in the site's directory.
func (m *machine) command(script string) *exec.Cmd {
	const enter = enterCgroups + `exec nsenter -t "$0" -n -m -p -u -i -C sh -ec "$1" sh "$PWD"`

	cmd := exec.Command("sh", "-c", enter, strconv.Itoa(m.first.Process.Pid), `cd "$1"; `+script)
	cmd.Env = m.environment("programs")

	return cmd
}

// run runs a script on the machine, and returns its output.
func (m *machine) run(script string) string {
	return mustRun(m.command(script), m.name+": "+script)
}

// startNode starts a command line that runs a node. Variables may come before the command.
func (m *machine) startNode(line string) {
	output := check.Must(os.Create(m.logFile))
	defer output.Close()

	m.node = m.command(`echo $$ >/run/node.pid; exec env ` + line)
	m.node.Stdout, m.node.Stderr = output, output
	check.Nil(m.node.Start())

	// A machine cannot end until its processes are reaped.
	go m.node.Wait()
}

func (m *machine) waitReady() {
	check.Eventually("the node of "+m.name+" is ready", func() error {
		output, err := m.command("orchestrator status").CombinedOutput()
		if err == nil {
			return nil
		}

		if m.hasNodeEnded() {
			log.Fatalf("the node of %s has ended", m.name)
		}

		return fmt.Errorf("%w: %s", err, output)
	})
}

func (m *machine) hasNodeEnded() bool {
	return m.node.Process.Signal(syscall.Signal(0)) != nil
}

// stopNode ends the node as an operator does before an upgrade. Its containers run on.
func (m *machine) stopNode() {
	m.run(`kill "$(cat /run/node.pid)"`)
	m.waitNodeEnd()
}

func (m *machine) waitNodeEnd() {
	check.Eventually("the node of "+m.name+" ends", func() error {
		if !m.hasNodeEnded() {
			return errors.New("it still runs")
		}

		return nil
	})
}

func (m *machine) powerOff() {
	shell("ip link del " + m.cable)
	check.Nil(m.first.Process.Kill())
	_ = m.first.Wait() // it reports the signal
}
