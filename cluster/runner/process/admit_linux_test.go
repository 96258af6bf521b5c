package process_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"golang.org/x/sys/unix"
)

// keepsSecrets writes a file into each place, and prints the paths of those and of its Secret. It then reads them all
// whenever it is asked, and those in the request.
const keepsSecrets = `echo PRIVATE | tee $HOME/f $VOLUME_DATA/f $VOLUME_SCRATCH/f >/dev/null
own="$HOME/f $VOLUME_DATA/f $VOLUME_SCRATCH/f $VOLUME_KEYS/password"
echo $own
while sleep 0.05; do
	[ -e $SHARED/$NAME.ask ] || continue
	cat $own $(cat $SHARED/$NAME.ask) 2>/dev/null | grep -c PRIVATE >$SHARED/$NAME.new
	rm $SHARED/$NAME.ask; mv $SHARED/$NAME.new $SHARED/$NAME.read
done`

// countReadable returns how many of its own files and of others a pod of keepsSecrets reads.
func (h *realTime) countReadable(name string, others []string) string {
	h.t.Helper()
	path := filepath.Join(h.dir, name)
	check(h.t, os.RemoveAll(path+".read"))
	check(h.t, os.WriteFile(path, []byte(strings.Join(others, " ")), 0o644))
	check(h.t, os.Chmod(path, 0o644))
	check(h.t, os.Rename(path, path+".ask"))
	h.eventually("the pod has read", func() bool { return len(h.sharedLines(name+".read")) > 0 })
	return h.sharedLines(name + ".read")[0]
}

func readableByNobody(files []string) string {
	cmd := exec.Command("grep", append([]string{"-sl", "PRIVATE"}, files...)...)
	cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	if target, err := filepath.EvalSymlinks(cmd.Path); err == nil { // the link may be in root's own directory
		cmd.Path = target
	}

	out, err := cmd.Output()
	if cmd.ProcessState == nil {
		return err.Error()
	}
	return string(out)
}

// It passes with and without CAP_SYS_ADMIN.
func TestOnlyItsUserReadsThePodsFiles(t *testing.T) {
	t.Parallel()
	if !canChangeUser() {
		t.Skip("it needs root")
	}

	configure := func(cmd *exec.Cmd, r cluster.Running) error {
		if r.Name == "plain-0" { // it gets no mount namespace, like the pods that older releases have started
			cmd.SysProcAttr.Chroot, cmd.Path = "/", "/bin/sh"
		}
		return nil
	}

	h := startLocalProcesses(t, cluster.LocalConfig{
		Node: cluster.Config{Run: cluster.Processes{Configure: configure}.Run},
	})
	dir := h.n.Config().Dir
	for parent := dir; len(parent) >= len(filepath.Dir(h.dir)); parent = filepath.Dir(parent) {
		check(t, os.Chmod(parent, 0o755))
	}
	check(t, os.Chmod(h.dir, 0o777))
	if _, err := unix.Getxattr(dir, "system.posix_acl_access", nil); errors.Is(err, errors.ErrUnsupported) {
		t.Skip("it needs access control lists")
	}

	secret := cluster.Secret{Data: map[string][]byte{"password": []byte("PRIVATE\n")}}
	must(h.n.Secrets.Put(h.ctx, "default/db", secret))(t)

	files := map[string][]string{}
	start := func(name string, security workload.Security) {
		p := shellPod(keepsSecrets)
		p.Security, p.Env = security, map[string]string{"SHARED": h.dir, "NAME": name}
		p.Volumes = []workload.Volume{{Name: "scratch"}, {Name: "keys", Files: []workload.FileSource{{Secret: "db"}}}}
		claims := []workload.Claim{{Name: "data"}}
		h.rollOut("default/"+name, workload.Set{Kind: workload.StatefulSet, Replicas: 1, Pod: p, Claims: claims})
		h.eventually("the pod has written", func() bool { return strings.HasSuffix(h.readLog(name+"-0"), "\n") })
		files[name] = strings.Fields(h.readLog(name + "-0"))
	}

	expectPrivate := func(when string) {
		t.Helper()
		for name, own := range files {
			if found := readableByNobody(own); found != "" {
				t.Errorf("%s: another user reads %s", when, found)
			}

			var others []string
			for other, theirs := range files {
				if other != name && name != "root" {
					others = append(others, theirs...)
				}
			}
			if got := h.countReadable(name, others); got != fmt.Sprint(len(own)) {
				t.Errorf("%s: pod %s reads %s files, and has %d", when, name, got, len(own))
			}
		}
	}

	start("root", workload.Security{})
	start("one", workload.Security{User: new(4321), Group: new(100)})
	start("two", workload.Security{User: new(4322), Group: new(100)})
	expectPrivate("new")

	start("plain", workload.Security{User: new(4323)})
	check(t, h.n.Close())
	for name, own := range files { // as older releases have left them
		secrets := filepath.Dir(filepath.Dir(filepath.Dir(own[3])))
		for path, mode := range map[string]os.FileMode{
			filepath.Join(dir, "claims"):                  0o755,
			filepath.Join(dir, "pods/default_"+name+"-0"): 0o755,
			filepath.Dir(own[1]):                          0o755,
			secrets:                                       0o711,
		} {
			_ = unix.Removexattr(path, "system.posix_acl_access") // not each has one
			check(t, os.Chmod(path, mode))
		}
	}
	if found := readableByNobody(files["plain"]); len(strings.Fields(found)) != len(files["plain"]) {
		t.Fatalf("the open directories show only %s", found)
	}

	h.restartNode("n1")
	start("late", workload.Security{User: new(4324)})
	expectPrivate("after a restart")
	for name := range files {
		if p := h.awaitReady(name + "-0"); p.Status.Restarts != 0 {
			t.Errorf("pod %s has restarted", name)
		}
	}
}
