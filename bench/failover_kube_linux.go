package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const (
	kubeWebVIP     = "10.96.0.80"
	kubeWebService = `{"metadata": {"name": "web"}, "spec": {"clusterIP": "` + kubeWebVIP + `",
	"selector": {"app": "web"}, "ports": [{"port": 80}]}}`
	kubeWebPod = `{"metadata": {"name": "web-%s", "labels": {"app": "web"}}, "spec": {"nodeName": %[1]q,
	"automountServiceAccountToken": false, "containers": [{"name": "main", "image": "` + podImage + `",
	"command": ["busybox", "sh", "-c", "echo %[1]s >index.html && exec httpd -f"]}]}}`

	// The size of conntrack's table belongs to the real machine, so kube-proxy must leave it alone.
	kubeProxyOnSite = "kube-proxy --kubeconfig kubeconfig --proxy-mode nftables --cluster-cidr 10.244.0.0/16" +
		" --conntrack-max-per-core 0"
)

// measureKubeOutage has three machines, each with containerd, a kubelet, kube-proxy and a pod. The first also has the
// control plane, and the last loses power. All timings are the defaults.
func measureKubeOutage(ctx context.Context) (float64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	return onSite(3, func(s *site) (float64, error) {
		if err := startKubeSite(ctx, s); err != nil {
			return 0, err
		}

		web := webService{site: s, vip: kubeWebVIP}
		if _, err := web.awaitPods(ctx); err != nil {
			return 0, err
		}

		victim := s.machines[len(s.machines)-1]
		took, err := web.timeAvoidance(ctx, victim, netip.Addr{}, func() (time.Time, error) {
			_, ended, err := victim.suffer(ctx, powerCut)
			return ended, err
		})
		return took.vip.Seconds(), err
	})
}

func startKubeSite(ctx context.Context, s *site) error {
	var nodes []*kubernetes
	for _, m := range s.machines {
		k, err := prepareKubeNode(ctx, s, m)
		if err != nil {
			return err
		}
		nodes = append(nodes, k)
	}

	control := nodes[0]
	if err := control.startAPIServer(ctx, " --bind-address 0.0.0.0"); err != nil {
		return err
	}
	if err := control.startAll(kubeControllers + kubeClientFlags); err != nil {
		return err
	}

	for i, k := range nodes {
		if k != control {
			if err := k.mountOwnDirectories(); err != nil {
				return err
			}
		}
		if err := k.joinAsNode(ctx, s.machines[i].Addr); err != nil {
			return err
		}
	}

	return control.deployWeb(ctx, s)
}

// kubePodNetwork is that of a machine's pods.
func kubePodNetwork(m *siteMachine) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 244, m.Addr.As4()[3], 0}), 24)
}

// prepareKubeNode gives a machine its files, and routes to the pods of the others.
func prepareKubeNode(ctx context.Context, s *site, m *siteMachine) (*kubernetes, error) {
	k, err := prepareKubernetes(ctx, &podMachine{Box: m.Box, net: m.Net, dir: m.dir})
	if err != nil {
		return nil, err
	}

	err1 := findPrograms(errNoPeer, k.peers+"/kubernetes/bin/kube-proxy", k.peers+"/containerd/usr/lib/cni/ptp")
	if err := errors.Join(err1, findPrograms(errUnjudged, "runc", "nft")); err != nil {
		return nil, err
	}

	errs := []error{
		writePodImage(m.dir + "/image.tar"),
		k.editFile("kubeconfig", "127.0.0.1", boxAddr),
		k.editFile("net.d/pods.conflist", "10.244.0.0/24", kubePodNetwork(m).String()),
	}
	for _, other := range s.allBut(m) {
		errs = append(errs, m.Net.AddRoute(kubePodNetwork(other), other.Addr))
	}

	return k, errors.Join(errs...)
}

func (k *kubernetes) editFile(name, from, to string) error {
	path := filepath.Join(k.dir, name)
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(strings.ReplaceAll(string(text), from, to)), 0o600)
}

func (k *kubernetes) joinAsNode(ctx context.Context, addr netip.Addr) error {
	if err := k.startAll("containerd --config containerd.toml"); err != nil {
		return err
	}

	if err := k.await(ctx, "containerd", func() error { return k.importImage(k.dir + "/image.tar") }); err != nil {
		return err
	}

	kubeletCommand := "kubelet --config kubelet.json --kubeconfig kubeconfig --node-ip " + addr.String()
	return k.startAll(kubeletCommand, kubeProxyOnSite)
}

// deployWeb needs no scheduler, since each pod names its node.
func (k *kubernetes) deployWeb(ctx context.Context, s *site) error {
	for _, m := range s.machines {
		err := k.await(ctx, "kubelet", func() error {
			node, err := k.fetch(ctx, "GET", "api/v1/nodes/"+m.Name, "")
			if err != nil {
				return err
			}
			if strings.Contains(node, `"taints"`) { // the node controller has yet to see it ready
				return errors.New("the node has taints")
			}

			_, err = k.fetch(ctx, "POST", "api/v1/namespaces/default/pods", fmt.Sprintf(kubeWebPod, m.Name))
			return err
		})
		if err != nil {
			return err
		}
	}

	_, err := k.fetch(ctx, "POST", "api/v1/namespaces/default/services", kubeWebService)
	return err
}
