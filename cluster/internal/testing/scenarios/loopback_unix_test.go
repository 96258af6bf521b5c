//go:build unix

package scenarios

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// The test listens and dials in the place of the process, at the addresses in its variables.
func TestProcessWithSingleLoopback(t *testing.T) {
	withSingleLoopback(t, func(ctx context.Context, t *testing.T) {
		n := openLocal(ctx, t, 1, cluster.Processes{}.Run)
		putGreeterService(ctx, t, n)

		pod := greeterPod()
		pod.Command = []string{"sh", "-c", "echo $POD_IP:$PORT $WEB_SERVICE_HOST:$WEB_SERVICE_PORT; exec sleep 600"}
		must(n.Pods.Put(ctx, "default/p", pod))(t)
		awaitAdvice(ctx, t, n, "default/p", "must listen on $PORT")

		logs := must(n.Logs(ctx, "default/p", cluster.LogOptions{Follow: true}))(t)
		defer logs.Close()

		var own, service string
		must(fmt.Fscan(bufio.NewReader(logs), &own, &service))(t)

		l := must(net.Listen("tcp", own))(t)
		defer l.Close()
		go greetClients(l, "p")

		for !must(n.Pods.Get(ctx, "default/p"))(t).Value.Status.Ready {
			retry.Sleep(ctx, 10*time.Millisecond)
		}
		check(t, n.WaitRevision(ctx, n.Store.Revision()))

		if got := readGreeting(ctx, t, &net.Dialer{}, service); got != "p" {
			t.Errorf("the service greets with %q", got)
		}
	})
}
