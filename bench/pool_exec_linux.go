package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/url"

	"golang.org/x/net/websocket"
)

// kubeExecFlags lift the limits of rate, and let the API server reach kubelet. In the peer's favour, kubelet does not
// check its caller, who can only be in the same network namespace.
var kubeExecFlags = kubeFlags{
	apiServer: kubeWithoutLimits + " --kubelet-preferred-address-types InternalIP",
	clients:   kubeUnlimitedClient,
	kubelet:   " --address " + boxAddr + " --anonymous-auth --authorization-mode AlwaysAllow",
}

// The protocol of exec. The first byte of each message is its channel. Version 5, which kubectl speaks, costs the peer
// more CPU, but only it can end an input.
const (
	kubeExecProtocol  = "v4.channel.k8s.io"
	kubeInputProtocol = "v5.channel.k8s.io"
	kubeStdinChannel  = 0
	kubeStdoutChannel = 1
	kubeStatusChannel = 3
	kubeCloseChannel  = 255
)

// startPodFunc returns when a new pod is ready.
type startPodFunc func(ctx context.Context, name string) error

// withKubeExec gives work a Kubernetes that can run commands in its pods.
func withKubeExec(ctx context.Context, work func(context.Context, *kubernetes, startPodFunc) error) error {
	return onNewMachine(ctx, func(ctx context.Context, k *kubernetes) error {
		if err := writePodImage(k.dir + "/image.tar"); err != nil {
			return err
		}
		if err := k.boot(ctx, kubeExecFlags); err != nil {
			return err
		}

		startPods, err := k.watchPods(ctx, podImage)
		if err != nil {
			return err
		}

		return work(ctx, k, func(ctx context.Context, name string) error { return startPods(ctx, []string{name}) })
	})
}

func measureKubeCommands(ctx context.Context) (rounds []commandTimes, err error) {
	err = withKubeExec(ctx, func(ctx context.Context, k *kubernetes, startPod startPodFunc) error {
		caller := commandCaller{run: k.execInPod}
		caller.createPod = func(ctx context.Context) (string, error) {
			name := fmt.Sprint("pod-", len(caller.given))
			return name, startPod(ctx, name)
		}

		rounds, err = caller.measureRounds(ctx)
		return err
	})

	return rounds, err
}

func (k *kubernetes) execInPod(ctx context.Context, pod string, args []string, stdout io.Writer) error {
	return k.execWithInput(ctx, pod, args, "", stdout)
}

// execWithInput needs a new connection for each command, as Kubernetes' own client does.
func (k *kubernetes) execWithInput(
	ctx context.Context, pod string, args []string, input string, stdout io.Writer,
) error {
	const server = "127.0.0.1:6443"
	query := url.Values{"command": args, "stdout": {"true"}, "stderr": {"true"}}
	protocol := kubeExecProtocol
	var messages [][]byte
	if input != "" {
		query.Set("stdin", "true")
		protocol = kubeInputProtocol
		messages = [][]byte{append([]byte{kubeStdinChannel}, input...), {kubeCloseChannel, kubeStdinChannel}}
	}

	config, err := websocket.NewConfig("wss://"+server+"/"+apiPods+"/"+pod+"/exec?"+query.Encode(), "https://"+server)
	if err != nil {
		return err
	}

	config.Protocol = []string{protocol}
	config.Header.Set("Authorization", "Bearer "+k.token)

	conn, err := k.net.DialContext(ctx, "tcp", server)
	if err != nil {
		return err
	}
	defer conn.Close()

	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()

	stream, err := websocket.NewClient(config, tls.Client(conn, k.api.TLSClientConfig))
	if err != nil {
		return fmt.Errorf("opening the WebSocket: %w", err)
	}

	for _, message := range messages {
		if err := websocket.Message.Send(stream, message); err != nil {
			return fmt.Errorf("sending the input: %w", err)
		}
	}

	return copyExecOutput(stream, stdout)
}

// copyExecOutput returns as soon as it has output and the command's status, which may come in either order.
func copyExecOutput(stream *websocket.Conn, stdout io.Writer) error {
	for hasOutput, hasEnded := false, false; !hasOutput || !hasEnded; {
		var message []byte
		if err := websocket.Message.Receive(stream, &message); err != nil {
			return fmt.Errorf("reading the WebSocket: %w", err)
		}
		if len(message) < 2 {
			continue
		}

		switch channel, data := message[0], message[1:]; channel {
		case kubeStdoutChannel:
			if _, err := stdout.Write(data); err != nil {
				return err
			}
			hasOutput = true
		case kubeStatusChannel:
			var result struct{ Status string }
			if err := json.Unmarshal(data, &result); err != nil || result.Status != "Success" {
				return fmt.Errorf("the command has ended with %s", data)
			}
			hasEnded = true
		}
	}

	return nil
}
