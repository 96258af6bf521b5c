package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// kubeFiles leave the defaults, but for what a machine without systemd, iptables and a way out needs. $DIR and $PEERS
// are replaced.
var kubeFiles = map[string]string{
	"net.d/pods.conflist": `{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.0.0/24",
	"routes": [{"dst": "0.0.0.0/0"}]}}]}`,
	"containerd.toml": `version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "` + podImage + `"
restrict_oom_score_adj = true
disable_hugetlb_controller = true
cni = { bin_dir = "$PEERS/containerd/usr/lib/cni", conf_dir = "$DIR/net.d" }`,
	"kubelet.json": `{"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "address": "127.0.0.1", "cgroupDriver": "cgroupfs",
	"failSwapOn": false, "makeIPTablesUtilChains": false, "resolvConf": "", "oomScoreAdj": 0, "volumePluginDir": "/var/lib/plugins",
	"evictionHard": {"nodefs.available": "0%"}, "imageGCHighThresholdPercent": 100}`,
	"kubeconfig": `{"apiVersion": "v1", "kind": "Config", "current-context": "box", "contexts": [{"name": "box", "context": {"cluster": "box", "user": "admin"}}],
	"users": [{"name": "admin", "user": {"token": "bench"}}],
	"clusters": [{"name": "box", "cluster": {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": true}}]}`,
	"tokens": "bench,admin,1,system:masters",
}

// kubePodManifest has what ours has by default: the usual seccomp profile, and no token.
const kubePodManifest = `{"metadata": {"name": %q}, "spec": {"automountServiceAccountToken": false, "containers": [
	{"name": "main", "image": %q, "command": [%q, "-f"], "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}}}]}}`

// kubernetes is etcd, the three programs of the control plane, kubelet and containerd. In its favour, it has neither
// kube-proxy nor DNS, which our node includes. In ours, its API has TLS.
type kubernetes struct {
	*podMachine
	peers       string
	api         *http.Transport
	token       string
	accept      string // default: anything
	contentType string // default: JSON
}

func prepareKubernetes(ctx context.Context, m *podMachine) (_ *kubernetes, err error) {
	k := &kubernetes{podMachine: m, token: "bench", api: &http.Transport{
		// It makes its own certificate.
		DialContext: m.net.DialContext, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		MaxIdleConnsPerHost: 256,
	}}

	context.AfterFunc(ctx, k.api.CloseIdleConnections)
	k.peers, err = filepath.Abs(peerPath(""))
	if err != nil {
		return nil, err
	}

	if _, err := exec.LookPath(k.peers + "/kubernetes/bin/kube-apiserver"); err != nil {
		return nil, fmt.Errorf("%w: %w", errNoPeer, err)
	}

	return k, k.writeFiles()
}

func startKubernetes(ctx context.Context, m *podMachine) (startPodsFunc, error) {
	k, err := prepareKubernetes(ctx, m)
	if err != nil {
		return nil, err
	}

	if err := k.boot(ctx, kubeFlags{}); err != nil {
		return nil, err
	}

	return k.watchPods(ctx, podImage)
}

func (k *kubernetes) watchPods(ctx context.Context, image string) (startPodsFunc, error) {
	events, err := k.call(ctx, "GET", "api/v1/namespaces/default/pods?watch=1&resourceVersion=0", "")
	if err != nil {
		return nil, err
	}

	ready := make(chan error)
	go func() { tell(ctx, ready, followKubePods(ctx, events, ready)) }()
	return startPodsBy(ready, func(ctx context.Context, name string) error {
		_, err := k.fetch(ctx, "POST",
			"api/v1/namespaces/default/pods", fmt.Sprintf(kubePodManifest, name, image, podProgram))
		return err
	}), nil
}

func (k *kubernetes) writeFiles() error {
	signer, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return err
	}

	err = os.WriteFile(k.dir+"/accounts.key",
		pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(signer)}), 0o600)
	for _, dir := range []string{"net.d", "lib", "log"} {
		err = errors.Join(err, os.Mkdir(filepath.Join(k.dir, dir), 0o700))
	}

	for name, text := range kubeFiles {
		text = strings.NewReplacer("$DIR", k.dir, "$PEERS", k.peers).Replace(text)
		err = errors.Join(err, os.WriteFile(filepath.Join(k.dir, name), []byte(text), 0o600))
	}

	return err
}

const (
	kubeClientFlags     = " --kubeconfig kubeconfig --leader-elect=false --secure-port 0"
	kubeWithoutLimits   = " --enable-priority-and-fairness=false --max-requests-inflight 0 --max-mutating-requests-inflight 0"
	kubeUnlimitedClient = " --kube-api-qps 100000 --kube-api-burst 100000"
	kubeControllers     = "kube-controller-manager --flex-volume-plugin-dir /var/lib/plugins"
)

// mountOwnDirectories keeps what a contender writes to its usual places off the real machine.
func (k *kubernetes) mountOwnDirectories() error {
	_, err := k.Run("sh", "-c", `mount --bind "$0/lib" /var/lib && mount --bind "$0/log" /var/log`, k.dir)
	return err
}

func (k *kubernetes) startAPIServer(ctx context.Context, flags string) error {
	if err := k.mountOwnDirectories(); err != nil {
		return err
	}

	err := k.startAll(
		"etcd --data-dir /var/lib/etcd",
		"kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address "+boxAddr+
			" --cert-dir certs --token-auth-file tokens"+
			" --service-account-key-file accounts.key --service-account-signing-key-file accounts.key --service-account-issuer https://box"+
			" --service-cluster-ip-range 10.96.0.0/16"+flags)
	if err != nil {
		return err
	}

	return k.awaitReadiness(ctx, "kube-apiserver")
}

func (k *kubernetes) awaitReadiness(ctx context.Context, program string) error {
	return k.await(ctx, program, func() error {
		_, err := k.fetch(ctx, "GET", "readyz", "")
		return err
	})
}

// findPrograms returns an error that wraps ifMissing, unless all programs exist.
func findPrograms(ifMissing error, programs ...string) error {
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("%w: %w", ifMissing, err)
		}
	}
	return nil
}

// kubeFlags are further flags, each after a space. The clients are the scheduler, the controllers and kubelet.
type kubeFlags struct{ apiServer, clients, kubelet string }

func (k *kubernetes) boot(ctx context.Context, flags kubeFlags) error {
	err := findPrograms(errNoPeer, k.peers+"/kubernetes/bin/kubelet", k.peers+"/containerd/usr/lib/cni/ptp", "runc")
	if err != nil {
		return err
	}

	if err := k.startAPIServer(ctx, flags.apiServer); err != nil {
		return err
	}
	if err := k.startAll("containerd --config containerd.toml"); err != nil {
		return err
	}

	err = k.await(ctx, "containerd", func() error { return k.importImage(k.dir + "/image.tar") })
	if err != nil {
		return err
	}

	err = k.startAll("kube-scheduler"+kubeClientFlags+flags.clients, kubeControllers+kubeClientFlags+flags.clients,
		"kubelet --config kubelet.json --kubeconfig kubeconfig --node-ip "+boxAddr+flags.clients+flags.kubelet)
	if err != nil {
		return err
	}

	return k.await(ctx, "kubelet", func() error {
		node, err := k.fetch(ctx, "GET", "api/v1/nodes/box", "")
		if strings.Contains(node, `"taints"`) {
			return errors.New("the node has taints")
		}
		_, missing := k.fetch(ctx, "GET", "api/v1/namespaces/default/serviceaccounts/default", "")
		return errors.Join(err, missing)
	})
}

func (k *kubernetes) importImage(archive string) error {
	_, err := k.Run(k.peers+"/containerd/usr/bin/ctr", "--namespace", "k8s.io", "images", "import", archive)
	return err
}

func (k *kubernetes) startAll(commands ...string) error {
	for _, command := range commands {
		cmd := exec.Command("sh", "-c", "exec "+command+" >log/"+filepath.Base(strings.Fields(command)[0])+" 2>&1")
		cmd.Dir = k.dir
		cmd.Env = []string{
			fmt.Sprintf("PATH=%s/kubernetes/bin:%[1]s/containerd/usr/bin:%s", k.peers, os.Getenv("PATH")),
		}
		if _, err := k.Start(cmd); err != nil {
			return err
		}
	}

	return nil
}

func (k *kubernetes) await(ctx context.Context, program string, check func() error) error {
	return k.awaitWithin(ctx, 2*time.Minute, program, check)
}

func (k *kubernetes) awaitWithin(ctx context.Context, limit time.Duration, program string, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for began, err := time.Now(), check(); err != nil; err = check() {
		if !retry.Sleep(ctx, min(10*time.Millisecond+time.Since(began)/20, 500*time.Millisecond)) {
			log, _ := os.ReadFile(k.dir + "/log/" + program)
			return fmt.Errorf("waiting for %s: %w; its log ends with: %s", program, err, outputTail(log))
		}
	}
	return nil
}

func (k *kubernetes) call(ctx context.Context, method, path, body string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, "https://127.0.0.1:6443/"+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}

	request.Header = http.Header{
		"Authorization": {"Bearer " + k.token},
		"Content-Type":  {cmp.Or(k.contentType, "application/json")},
		"Accept":        {cmp.Or(k.accept, "*/*")},
	}
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/strategic-merge-patch+json") // as a kubelet's
	}

	response, err := k.api.RoundTrip(request)
	if err != nil {
		return nil, err
	}

	if response.StatusCode >= 300 {
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, response.Status, outputTail(text))
	}

	return response.Body, nil
}

func (k *kubernetes) fetch(ctx context.Context, method, path, body string) (string, error) {
	answer, err := k.call(ctx, method, path, body)
	if err != nil {
		return "", err
	}
	defer answer.Close()
	text, err := io.ReadAll(answer)
	return string(text), err
}

// followKubePods tells of each pod that becomes ready, until the watch fails.
func followKubePods(ctx context.Context, events io.ReadCloser, ready chan<- error) error {
	defer events.Close()
	type condition struct{ Type, Status string }

	seen := map[string]bool{}
	for decoder := json.NewDecoder(events); ; {
		var event struct {
			Object struct {
				Metadata struct{ Name string }
				Status   struct{ Conditions []condition }
			}
		}
		if err := decoder.Decode(&event); err != nil {
			return err
		}

		pod := event.Object
		if !seen[pod.Metadata.Name] && slices.Contains(pod.Status.Conditions, condition{"Ready", "True"}) {
			seen[pod.Metadata.Name] = true
			tell(ctx, ready, nil)
		}
	}
}
