package process

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/podhost"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"golang.org/x/sys/unix"
)

// machineEtc is where, within a pod's /etc, the machine's is.
const machineEtc = ".machine"

// ownFiles returns the files in /etc that are the pod's own, by their names.
func ownFiles(r runner.Running) map[string][]byte {
	files := map[string][]byte{}
	if name := hostnameOf(r); name != "" {
		machines, _ := os.ReadFile("/etc/hosts") // it may have none
		files["hostname"], files["hosts"] = []byte(name+"\n"), append(podhost.HostsLines(r), machines...)
	}

	if text := r.DNS.ResolvConf(); text != nil {
		machines, _ := os.ReadFile("/etc/nsswitch.conf")
		files["resolv.conf"], files["nsswitch.conf"] = text, askOnlyDNS(string(machines))
	}

	return files
}

// askOnlyDNS returns an nsswitch.conf that does not hand host names to a resolver of the machine, which knows none of
// the cluster's.
func askOnlyDNS(machines string) []byte {
	text := []byte("hosts: files dns\n")
	for line := range strings.Lines(machines) {
		if database, _, _ := strings.Cut(line, ":"); strings.TrimSpace(database) != "hosts" {
			text = append(text, line...)
		}
	}
	return text
}

// mountOwnEtc gives the thread an /etc with these files, and the machine's for the rest. A file that is mounted on one
// of the machine's would go when that is replaced. Here the machine's files are links, and so follow it; its
// directories are mounts, so that relative links in them keep their meaning. scratch is any directory, which is left as
// it is.
func mountOwnEtc(files map[string][]byte, scratch string) error {
	entries, err := os.ReadDir("/etc")
	if err != nil {
		return err
	}

	if err := mountEmpty(scratch, "mode=755,size=16m"); err != nil {
		return err
	}

	mirror := func(source, name string) error {
		target := filepath.Join(scratch, name)
		if err := os.Mkdir(target, 0o755); err != nil {
			return err
		}
		return bind(source, target)
	}

	err = mirror("/etc", machineEtc)
	for _, entry := range entries {
		name := entry.Name()
		switch source := filepath.Join("/etc", name); {
		case err != nil || files[name] != nil || name == machineEtc:
		case entry.IsDir():
			err = ignoreNotExist(mirror(source, name))
		default:
			target := filepath.Join(machineEtc, name)
			if entry.Type() == fs.ModeSymlink {
				link, _ := os.Readlink(source) // it may be a file by now
				target = cmp.Or(link, target)
			}
			err = os.Symlink(target, filepath.Join(scratch, name))
		}
	}

	for name, text := range files {
		path := filepath.Join(scratch, name)
		err = errors.Join(err, os.WriteFile(path, text, 0o644), os.Chmod(path, 0o644)) // whatever the umask
	}

	if err != nil {
		return err
	}

	return mount(scratch, "/etc", "", unix.MS_MOVE, "")
}

// hideResolvers covers the sockets at which the C library would ask the machine for names.
func hideResolvers() error {
	return errors.Join(
		ignoreNotExist(mountEmpty("/var/run/nscd", "mode=755,size=4k")),
		ignoreNotExist(mountEmpty("/run/systemd/resolve", "mode=755,size=4k")))
}
