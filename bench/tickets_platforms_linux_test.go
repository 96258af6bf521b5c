package main

import (
	"flag"
	"fmt"
	"os"
	"path"
	"testing"

	"github.com/clusterparts/clusterparts/internal/imagefile"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

var builtOrchestrator = flag.String("orchestrator", "", "the absolute path of a built orchestrator (default: build it)")

// platform is Kubernetes or the orchestrator on one simulated machine, with the image of one program.
type platform struct {
	*kubernetes
	t          *testing.T
	kubeconfig string
}

// preparePlatform builds the program in dir. For a dir that ends in NAME, the image is NAME:1 and holds /NAME.
func preparePlatform(t *testing.T, dir string) *platform {
	need.MachinesWithContainers(t)
	need.StaticBusybox(t)
	need.Programs(t, "nft", "openssl", peerPath("kubernetes/bin/kubelet"), peerPath("kube-addons/bin/kubectl"))
	t.Cleanup(removeBuilt)

	p := &platform{t: t}
	machine, err := openPodMachine()
	p.must(err)
	t.Cleanup(func() { p.must(machine.close()) })

	p.kubernetes, err = prepareKubernetes(t.Context(), machine)
	p.must(err)
	p.must(writePodImage(p.dir + "/image.tar"))
	p.writeProgramImage(dir)

	// The real machine's name servers and search domains mean nothing here.
	p.shell("touch resolv.conf && mount --bind resolv.conf /etc/resolv.conf")
	return p
}

func (p *platform) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

// tryShell runs a script on the machine, where kubectl is the administrator's.
func (p *platform) tryShell(script string) (string, error) {
	return p.Run("env", "-C", p.dir, "HOME="+p.dir, "KUBECONFIG="+p.kubeconfig,
		"PATH="+p.peers+"/kube-addons/bin:"+os.Getenv("PATH"), "sh", "-ec", script)
}

func (p *platform) shell(script string) string {
	p.t.Helper()

	said, err := p.tryShell(script)
	if err != nil {
		p.t.Fatalf("%s: %v", script, err)
	}
	return said
}

func (p *platform) writeProgramImage(dir string) {
	name := path.Base(dir)
	program, err := buildProgram(p.t.Context(), dir, "CGO_ENABLED=0")
	p.must(err)

	layer := imagefile.Layer{}
	p.must(layer.AddProgram(name, program))

	archive, err := imagefile.Image{
		Names:      []string{"docker.io/library/" + name + ":1"},
		Entrypoint: []string{"/" + name},
		Layers:     []imagefile.Layer{layer},
	}.Archive()
	p.must(err)
	p.must(os.WriteFile(p.dir+"/program.tar", archive.Bytes(), 0o600))
}

func (p *platform) findOrchestrator() string {
	if *builtOrchestrator != "" {
		return *builtOrchestrator
	}

	program, err := buildProgram(p.t.Context(), "../examples/orchestrator")
	p.must(err)
	return program
}

func (p *platform) installOrchestrator() {
	program := p.findOrchestrator()
	_, err := p.bootOrchestrator(p.t.Context(), program)
	p.must(err)
	p.kubeconfig = p.dir + "/node/kubeconfig"
	p.shell(program + " image import -config orchestrator.yaml program.tar")
}

// clusterCorefile caches for 30 s, as most clusters do. So a name can lead to the addresses of pods that have gone.
const clusterCorefile = `. {
	bind ` + boxAddr + `
	kubernetes cluster.local {
		kubeconfig kubeconfig box
		ttl 30
	}
	cache 30
}`

// kubeProxyCommand leaves the limits of conntrack alone, which are those of the real machine.
const kubeProxyCommand = "kube-proxy --kubeconfig kubeconfig --proxy-mode nftables --oom-score-adj 0" +
	" --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0"

// A localVolume is never bound again once its claim has been deleted.
const localVolume = `{"metadata": {"name": %q}, "spec": {"local": {"path": "/var/lib/%[1]s"},
	"capacity": {"storage": "100Gi"}, "accessModes": ["ReadWriteOnce"], "nodeAffinity": {"required": {"nodeSelectorTerms": [
	{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}}}}`

// installKubernetes adds what the benchmarks do without: kube-proxy, DNS and volumes.
func (p *platform) installKubernetes() {
	ctx := p.t.Context()
	p.must(p.boot(ctx, kubeFlags{kubelet: " --cluster-domain cluster.local --cluster-dns " + boxAddr}))
	p.kubeconfig = p.dir + "/kubeconfig"
	p.must(p.importImage(p.dir + "/program.tar"))

	p.must(os.WriteFile(p.dir+"/Corefile", []byte(clusterCorefile), 0o600))
	p.must(p.startAll(kubeProxyCommand, p.peers+"/kube-addons/bin/coredns"))

	for i := range 20 {
		name := fmt.Sprint("volume-", i)
		p.must(os.Mkdir(p.dir+"/lib/"+name, 0o755))
		_, err := p.fetch(ctx, "POST", "api/v1/persistentvolumes", fmt.Sprintf(localVolume, name))
		p.must(err)
	}
}
