package container_test

import (
	"archive/tar"
	"fmt"
	"os"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// What a Dockerfile says takes effect as it does with containerd.
func TestSettingsOfImages(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		const both = `"Entrypoint":["echo","entry"],"Cmd":["cmd"],`
		readOnly := workload.Security{ReadOnlyRoot: true}
		files := tarOf(map[string][]byte{
			"data/seed": []byte("seed\n"),
			"etc/group": []byte("staff:x:50:app\nweb:x:33:\n"),
		},
			tar.Header{Name: "var/link", Typeflag: tar.TypeSymlink, Linkname: "/data"})

		cases := map[string]struct {
			settings    string
			layer       []byte
			script, log string
			pod         workload.Pod
			skip        bool
		}{
			"default": {settings: both, log: "entry cmd\n"},
			"args":    {settings: both, pod: workload.Pod{Args: []string{"arg"}}, log: "entry arg\n"},
			"command": {settings: both, pod: workload.Pod{Command: []string{"echo", "own"}}, log: "own\n"},
			"reset":   {settings: `"Entrypoint":[""],"Cmd":["echo","cmd"],`, log: "cmd\n"},
			"user":    {settings: `"User":"app",`, layer: files, script: "id -u; id -G; echo $HOME", log: "1000\n1001 50\n/home/app\n", skip: !hasUsers()},
			"strict": {
				settings: `"User":"app",`, layer: files, script: "id -G", log: "1001 7\n", skip: !hasUsers(),
				pod: workload.Pod{Security: workload.Security{
					Groups: []int{7}, Other: []string{workload.GuardStrictGroups},
				}},
			},
			"group":   {settings: `"User":"app:web",`, layer: files, script: "id -g", log: "33\n", skip: !hasUsers()},
			"number":  {settings: `"User":"4321",`, pod: workload.Pod{Security: workload.Security{NonRoot: true}}, script: "id -u; id -g", log: "4321\n0\n", skip: !hasUsers()},
			"workdir": {settings: `"WorkingDir":"/not/there",`, pod: workload.Pod{Security: readOnly}, script: "pwd", log: "/not/there\n"},
			"volume": {
				settings: `"Volumes":{"/var/link":{},"new/dir":{},"/":{}},`,
				layer:    files,
				pod:      workload.Pod{Security: readOnly},
				script:   "cat /data/seed; touch /data/a /new/dir/a; touch /a 2>&- || echo read-only",
				log:      "seed\nread-only\n",
			},
			"volume-in-volume": {
				settings: `"Volumes":{"/v/inner":{},"/var/link":{}},`, layer: files,
				pod: workload.Pod{
					Volumes: []workload.Volume{{Name: "v"}},
					Mounts: []workload.Mount{
						{Volume: "v", Path: "/v"}, {Volume: "v", Path: "/data"}, {Volume: "v", Path: "/all"},
					},
				},
				script: "mkdir -p /v/inner; touch /v/inner/a /data/b; cd /all; echo */* b*", log: "inner/a b\n",
			},
			"no-etc": {layer: tarOf(map[string][]byte{".wh.etc": nil}), pod: workload.Pod{Security: readOnly}, script: "id -u; echo $HOME; grep -m1 -o localhost /etc/hosts", log: "0\n/\nlocalhost\n"},
			"linked-resolver": {
				layer: tarOf(nil, tar.Header{
					Name:     "etc/resolv.conf",
					Typeflag: tar.TypeSymlink,
					Linkname: "../run/systemd/resolve/stub-resolv.conf",
				}),
				script: "test -f /etc/resolv.conf && echo there", log: "there\n",
			},
		}

		signals := map[string]int{"SIGQUIT": 3, "usr1": 10, "12": 12, "SIGRTMIN+3": 37, "nonsense": 15}
		for name, c := range cases {
			if c.layer == nil {
				c.layer = tarOf(nil)
			}
			m.load(archiveOf("test.invalid/"+name+":1", c.settings, c.layer))
		}

		for name, number := range signals {
			m.load(archiveOf(fmt.Sprint("test.invalid/signal:", number), fmt.Sprintf(`"StopSignal":%q,`, name)))
		}

		m.start()
		for name, c := range cases {
			c.pod.Image = "test.invalid/" + name + ":1"
			if !c.skip {
				m.put(name, c.script, c.pod)
			}
		}

		for _, number := range signals {
			m.put(fmt.Sprint("signal-", number),
				fmt.Sprintf("trap 'touch /shared/got-%d; exit' %[1]d; touch /shared/set-%[1]d", number)+idle,
				workload.Pod{Image: fmt.Sprint("test.invalid/signal:", number)})
		}

		for name, c := range cases {
			if !c.skip {
				m.awaitPod(name, hasSucceeded)
				m.equal("the log of "+name, m.log(name), c.log)
			}
		}

		for _, number := range signals {
			m.awaitFile(fmt.Sprint("set-", number))
		}

		m.deleteAll()
		for name, number := range signals {
			if _, err := os.Stat(m.shared(fmt.Sprint("got-", number))); err != nil {
				m.Errorf("%s was not sent as signal %d", name, number)
			}
		}
	})
}

// Outside Namespaces mode a pod has the machine's network without having asked for it.
func TestBorrowedNetworkCannotBeSniffedOrChanged(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()

	// NET_ADMIN is 1, and NET_RAW 2.
	const script = `echo $((0x$(awk '/CapBnd/ {print $2}' /proc/self/status) >> 12 & 3))`
	adding := func(names ...string) workload.Security { return workload.Security{AddCapabilities: names} }
	m.run("plain", script, workload.Pod{}, "0\n")
	m.run("all", script, workload.Pod{Security: adding("ALL")}, "0\n")
	m.run("raw", script, workload.Pod{Security: adding("NET_RAW")}, "2\n")
	m.run("host", script, workload.Pod{HostNetwork: true, Security: adding("NET_ADMIN")}, "3\n")
	m.put("mesh", script, workload.Pod{Security: adding("NET_ADMIN")})
	m.awaitPod("mesh", says("would change the machine's network"))
}
