package conformance

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/clusterparts/clusterparts/internal/testing/need"
)

// expectOutput runs a program to its end, and returns the submatches of a pattern in what it has printed.
func expectOutput(t *testing.T, pattern, stdin, program string, args ...string) []string {
	t.Helper()
	command := exec.Command(program, args...)
	command.Stdin = strings.NewReader(stdin)

	out, err := command.CombinedOutput()
	if err != nil {
		out = fmt.Append(out, err)
	}

	match := regexp.MustCompile(pattern).FindStringSubmatch(string(out))
	if match == nil {
		t.Fatalf("%s %s:\n%s\nwant %s", program, args, out, pattern)
	}

	return match
}

func findEtcdctl(t *testing.T) string {
	return need.Program(t, filepath.Join(os.Getenv(toolsEnv), "etcdctl"))
}

func TestEtcdctl(t *testing.T) {
	t.Parallel()
	etcdctl := findEtcdctl(t)
	t.Log(expectOutput(t, `version: \S+`, "", etcdctl, "version")[0])

	c := startProcessCluster(t)
	arguments := func(line string) []string {
		return append([]string{
			"--endpoints",
			strings.Join(c.endpoints, ","),
			"--command-timeout=1m",
			"--dial-timeout=1m",
		}, strings.Fields(line)...)
	}

	expect := func(line, pattern string) []string {
		t.Helper()
		return expectOutput(t, pattern, "", etcdctl, arguments(line)...)
	}

	expect("put a 1", `^OK\n$`)
	lease := expect("lease grant 600", `^lease (\w+) granted with TTL\(600s\)\n$`)[1]
	expect("put b 2 --lease "+lease, `^OK\n$`)
	watch := startProcess(t, etcdctl, arguments("watch --prefix a --prev-kv --rev 2")...)
	holder := startProcess(t, etcdctl, arguments("lock mutex --ttl 600")...)
	candidate := startProcess(t, etcdctl, arguments("elect office first")...)
	watch.awaitOutput(t, "PUT\na\n1\n")
	holder.awaitOutput(t, "mutex/")
	candidate.awaitOutput(t, "first")
	successor := startProcess(t, etcdctl, arguments("lock mutex --ttl 600 echo taken")...)

	eventually(t, "the successor waits", func() bool {
		return must(c.etcd.Get(t.Context(), "mutex/", clientv3.WithPrefix())).Count == 2
	})

	killed, _ := c.findLeader()
	c.nodes[killed].kill()
	expect("get a --print-value-only", `^1\n$`)
	expectOutput(t, `^SUCCESS\n\nOK\n\nb\n2\n$`, "value(\"a\") = \"1\"\n\nput a 3\nget b\n\ndel a\n\n",
		etcdctl, arguments("txn")...)
	watch.awaitOutput(t, "PUT\na\n1\nPUT\na\n1\na\n3\n")
	expect("get a --rev 2", `^a\n1\n$`)
	expect("get --from-key a --keys-only --limit 2", `^a\n\nb\n\n$`)
	expect("lease keep-alive --once "+lease, `keepalived with TTL\(600\)\n$`)
	expect("lease timetolive --keys "+lease, `remaining\(\d+s\), attached keys\(\[b\]\)\n$`)
	expect("lease list", `^found 4 leases\n`)
	expect("lease revoke "+lease, `revoked\n$`)
	expect("del --prefix a --prev-kv", `^1\na\n3\n$`)
	expect("get b", `^$`)
	expect("compaction 4", `^compacted revision 4\n$`)
	expect("get a --rev 2", `required revision has been compacted`)
	startProcess(t, etcdctl, arguments("elect --listen office")...).awaitOutput(t, "first")
	if successor.String() != "" {
		t.Errorf("the lock is held twice: %s", successor)
	}

	holder.Process.Signal(os.Interrupt)
	successor.awaitOutput(t, "taken")
	successor.Wait()

	c.startNode(killed)
	expect("endpoint health --cluster", `^(.* is healthy.*\n){3}$`)
	expect("member list", `^(\w+, started, n\d, tcp://\S+, http://\S+, false\n){3}$`)
	expect("endpoint status", `^(http://\S+, \w+, 3\.7\.3, .*\n){3}$`)

	hashes := expect("endpoint hashkv --rev 7", `^\S+, (\d+).*\n\S+, (\d+).*\n\S+, (\d+).*\n$`)
	if hashes[1] != hashes[2] || hashes[2] != hashes[3] {
		t.Error(hashes[0])
	}

	expect("alarm list", `^$`)
	expect("defrag", `^(Finished defragmenting .*\n){3}$`)
	leader, ids := c.findLeader()
	expect(fmt.Sprintf("move-leader %x", ids[(leader+1)%3]), `^Leadership transferred from \w+ to \w+\n$`)
	expectOutput(t, `Snapshot saved at`,
		"", etcdctl, "--endpoints", c.endpoints[0], "snapshot", "save", filepath.Join(c.dir, "snapshot"))

	backup := filepath.Join(c.dir, "backup")
	expectOutput(t, `^revision \d+, 1 keys`, "", buildEtcdkv(), "backup", "-server", c.peers[0], "-file", backup)
	expectOutput(t, `^revision \d+, 1 keys`,
		"", buildEtcdkv(), "restore", "-dir", filepath.Join(c.dir, "restored"), "-file", backup)
}

func TestCopyMovesKeysAndLeasesInAndOut(t *testing.T) {
	t.Parallel()
	addrs := []string{startEtcd(t), startOurs(t), startEtcd(t)}
	source := connect(t, addrs[0])
	lease := must(source.Grant(t.Context(), 600)).ID
	must(source.Grant(t.Context(), 700))

	for i := range 6 {
		var puts []clientv3.Op
		for j := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("\x00%d %d", i, j),
				"\xff", clientv3.WithLease(lease*clientv3.LeaseID(j%2))))
		}
		must(source.Txn(t.Context()).Then(puts...).Commit())
	}

	describe := func(etcd *clientv3.Client) (all string) {
		for _, kv := range must(etcd.Get(t.Context(), "", clientv3.WithFromKey())).Kvs {
			all += fmt.Sprintln(kv.Key, sha256.Sum256(kv.Value), kv.Lease)
		}
		return fmt.Sprint(all, must(etcd.TimeToLive(t.Context(), lease)).GrantedTTL)
	}

	must(source.Put(t.Context(), "large", strings.Repeat("v", 1500<<10)))
	want := describe(source)
	must(source.Put(t.Context(), strings.Repeat("long", 2000), ""))

	run := func(pattern string, from, to int, more ...string) {
		t.Helper()
		expectOutput(t, pattern, "", buildEtcdkv(),
			append([]string{"copy", "-from", "http://" + addrs[from], "-to", "http://" + addrs[to]}, more...)...)
	}

	run(`^left out "long.*longer than 4096 bytes\ncopied 601 keys .* 2 leases.*\nnot copied: history.*\n.*\nexit status 3$`, 0, 1)
	run(`^copied 601 keys .*\nnot copied: .*\n$`, 1, 2)
	if describe(connect(t, addrs[2])) != want {
		t.Error("the keys have changed on their way")
	}

	run(`has 601 keys and 2 leases; see -overwrite\nexit status 1$`, 1, 2)
	run(`^copied 601 keys`, 1, 2, "-overwrite")
	must(connect(t, addrs[1]).Delete(t.Context(), "\x000 0"))
	run(`has 601 keys instead of 600\nexit status 3$`, 1, 2, "-overwrite")
	run(`is the same cluster as -from\nexit status 2$`, 1, 1, "-overwrite")
	run(`must be like http://host:port\nexit status 2$`, 1, 2, "-to", addrs[2])
}

func TestCopyReadsFromAnEtcdWithUsers(t *testing.T) {
	t.Parallel()
	from, to, ctx := startEtcd(t), startOurs(t), t.Context()
	source := connect(t, from)
	must(source.Put(ctx, "app/a", "1", clientv3.WithLease(must(source.Grant(ctx, 600)).ID)))

	for _, name := range []string{"root", "app"} {
		must(source.RoleAdd(ctx, name))
		must(source.UserAdd(ctx, name, "old"))
		must(source.UserGrantRole(ctx, name, name))
	}

	must(source.RoleGrantPermission(ctx, "app", "app/", "app0", clientv3.PermissionType(clientv3.PermRead)))
	must(source.AuthEnable(ctx))
	expectOutput(t, `^copied 1 keys .* 1 leases.*\n.*\ncopied 2 users and 2 roles.*\n$`, "", buildEtcdkv(),
		"copy", "-from", "http://"+from, "-from-user", "root:old", "-to", "http://"+to)

	destination := connect(t, to)
	must(destination.UserChangePassword(ctx, "app", "new"))
	must(destination.AuthEnable(ctx))
	app := must(clientv3.New(clientv3.Config{
		Endpoints: []string{to},
		Username:  "app",
		Password:  "new",
		Logger:    zap.NewNop(),
	}))
	defer app.Close()

	_, err := app.Put(ctx, "app/a", "2")
	if !errors.Is(err, rpctypes.ErrPermissionDenied) || must(app.Get(ctx, "app/a")).Count != 1 {
		t.Error(err)
	}
}

// TestReadme runs the commands of etcdkv's README as one script, at another address, and compares what they print.
func TestReadme(t *testing.T) {
	t.Parallel()
	text := string(must(os.ReadFile("../etcdkv/README.md")))
	var script, want string
	for _, block := range regexp.MustCompile("(?s)```console\n(.*?)```").FindAllStringSubmatch(text, -1) {
		for line := range strings.Lines(block[1]) {
			if command, isCommand := strings.CutPrefix(line, "$ "); !isCommand {
				want += line
			} else if !strings.HasPrefix(command, "go build") {
				script += command
			}
		}
	}

	host := fmt.Sprintf("127.%d.%d.1", 1+rand.IntN(250), rand.IntN(250)) // the ports are fixed
	script = strings.NewReplacer("127.0.0.1", host, "./etcdkv", buildEtcdkv()).Replace(script)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	shell := exec.CommandContext(ctx, "bash", "-c", "trap 'kill -9 $(jobs -p) 2> /dev/null' EXIT\n"+script)
	shell.Dir, shell.Env = t.TempDir(), append(os.Environ(), "PATH="+filepath.Dir(findEtcdctl(t))+":"+os.Getenv("PATH"))

	shell.Cancel = func() error { return shell.Process.Signal(syscall.SIGTERM) }
	if got, err := shell.Output(); string(got) != want {
		t.Errorf("%v; got\n%swant\n%s", err, got, want)
	}
}
