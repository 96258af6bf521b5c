package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// hasReadOrchestrators is true once both sides' programs have been read from the disk. The rounds do not overlap.
var hasReadOrchestrators bool

// measureOrchestrators begins with a start that does not count, for the reason that startEnvtest gives.
func measureOrchestrators(ctx context.Context) (r [2]wholeCosts, _ error) {
	program, err := buildProgram(ctx, "../examples/orchestrator", asReleased...)
	if err != nil {
		return r, err
	}
	if hasReadOrchestrators {
		return startOrchestrators(ctx, program)
	}

	ofKubernetes, _ := filepath.Glob(peerPath("kubernetes/bin/*")) // the patterns are valid
	ofContainerd, _ := filepath.Glob(peerPath("containerd/usr/bin/*"))
	for _, file := range slices.Concat([]string{program}, ofKubernetes, ofContainerd) {
		if err := dropFromPageCache(file); err != nil {
			return r, err
		}
	}

	if _, err := startOrchestrators(ctx, program); err != nil {
		return r, err
	}

	hasReadOrchestrators = true
	return startOrchestrators(ctx, program)
}

// startOrchestrators starts each on an empty machine, gives it an image and a pod, and waits until that is ready.
// Ours runs on crun, and includes a proxy, DNS, a gateway and a registry, which the peer lacks.
func startOrchestrators(ctx context.Context, program string) (r [2]wholeCosts, _ error) {
	for i, boot := range []func(context.Context, *kubernetes) (image string, _ error){
		func(ctx context.Context, k *kubernetes) (string, error) { return k.bootOrchestrator(ctx, program) },
		func(ctx context.Context, k *kubernetes) (string, error) { return podImage, k.boot(ctx, kubeFlags{}) },
	} {
		err := onNewMachine(ctx, func(ctx context.Context, k *kubernetes) error {
			if err := writePodImage(k.dir + "/image.tar"); err != nil {
				return err
			}

			began := time.Now()
			image, err := boot(ctx, k)
			if err != nil {
				return err
			}

			startPods, err := k.watchPods(ctx, image)
			if err == nil {
				err = startPods(ctx, []string{"first"})
			}

			r[i].firstPod = toMillis(time.Since(began))
			retry.Sleep(ctx, settleDelay)
			r[i].idleRSS, r[i].idlePSS, _ = k.readMemory()
			return err
		})

		if err != nil {
			return r, prefixError([]string{"ours", kubelet}[i], err)
		}
	}

	return r, nil
}

func (k *kubernetes) bootOrchestrator(ctx context.Context, program string) (image string, _ error) {
	if err := k.mountOwnDirectories(); err != nil {
		return "", err
	}

	config := k.dir + "/orchestrator.yaml"
	if err := os.WriteFile(config, fmt.Appendf(nil, "{name: box, dir: %q, advertise: %s}", k.dir+"/node", boxAddr),
		0o600); err != nil {
		return "", err
	}
	if err := k.startAll(program + " up -config orchestrator.yaml"); err != nil {
		return "", err
	}

	if err := k.awaitReadiness(ctx, filepath.Base(program)); err != nil {
		return "", err
	}

	var login errgroup.Group // the peer's token is in a file
	login.Go(func() error {
		token, err := k.Run(program, "token", "login", "-config", config)
		k.token = strings.TrimSpace(token)
		return err
	})

	names, err := k.Run(program, "image", "push", "-config", config, k.dir+"/image.tar", "busybox:1")
	image, _, _ = strings.Cut(names, "\n")
	return image, errors.Join(err, login.Wait())
}
