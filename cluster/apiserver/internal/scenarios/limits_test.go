package scenarios

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestWatchesEndWithoutMajority(t *testing.T) {
	scale.Gate(t)

	inAccessLab(t, cluster.LocalConfig{Nodes: 3}, func(t *testing.T, l accessLab) {
		c := l.logIn(apiserver.User{Name: "ann", Groups: []string{"system:masters"}}, time.Hour)[0]
		expectStreamToLast(c, 3*time.Second, 8*time.Second, func() { l.Partition("n3") })

		transport, dials := c.HTTP.Transport.(*http.Transport), 0
		dial := transport.DialContext
		transport.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
			dials++
			return dial(ctx, network, addr)
		}

		for range 2 {
			c.Refused(503, "cut off", "GET", accessMaps+"?watch=1&resourceVersion=0", "")
			time.Sleep(time.Second)
		}

		if dials != 1 {
			t.Errorf("a client that was refused has dialled %d times", dials)
		}

		l.Heal()
		time.Sleep(15 * time.Second)
		expectStreamToLast(c, 100*time.Second, 101*time.Second, func() { l.Partition("n1") })
	})
}

func TestConnectionsOfStrangersAreBounded(t *testing.T) {
	scale.Gate(t)

	inAccessLab(t, cluster.LocalConfig{}, func(t *testing.T, l accessLab) {
		users := l.logIn(apiserver.User{Name: "ann", Groups: []string{"system:masters"}}, time.Hour)
		expectStreamToLast(users[0], 100*time.Second, 101*time.Second, func() {
			var closed atomic.Int32
			for _, host := range append([]string{"other"}, slices.Repeat([]string{"client"}, 600)...) {
				conn, err := l.network.Host(host).DialContext(t.Context(), "tcp", l.Server.Addr().String())
				l.check(err)
				defer conn.Close()
				go func() { _, _ = io.Copy(io.Discard, conn); closed.Add(1) }()
				synctest.Wait()
			}

			time.Sleep(time.Second)
			if closed.Load() != 600-512 {
				t.Errorf("%d connections were closed", closed.Load())
			}

			var wg sync.WaitGroup
			for range 100 {
				c := l.connect(0, nil, nil, nil)
				c.Header = users[1].Header
				wg.Go(func() { expectUser("ann", c) })
			}

			wg.Wait()
		})
	})
}

func TestBodiesWithTooManyItemsAreRefused(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const core = "/api/v1/namespaces/default/"
		second := func(content string) string {
			return string(binary.AppendUvarint([]byte{0x12}, uint64(len(content)))) + content
		}

		proto, empty := c.With("Content-Type", runtime.ContentTypeProtobuf), strings.Repeat(second(""), 100_001)
		proto.Refused(400, "body cannot be decoded: it has more than 100000 items",
			"POST", core+"pods", "k8s\x00"+second(second(empty)))
		proto.Refused(400, "wire type", "POST", core+"secrets", "k8s\x00"+second(second("\x10\x02")+second("")))
		secret, _ := (&corev1.Secret{
			ObjectMeta: metav1.ObjectMeta{Name: "a"},
			Data:       map[string][]byte{"a": []byte(empty)},
		}).Marshal()
		proto.Do("POST", core+"secrets", "k8s\x00"+second(string(secret)))

		for method, path := range map[string]string{"POST": "pods", "APPLY": "pods/a?fieldManager=m"} {
			body := `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a"},"spec":{"containers":[` +
				strings.Repeat("{},null,", 50_000) + `{}]}}`
			c.With("Content-Type", "application/json").Refused(400, "100000 items", method, core+path, body)
		}
	})
}

func TestServerRestartsOverQuota(t *testing.T) {
	scale.Gate(t)

	quota := int64(0)
	local := cluster.LocalConfig{Node: cluster.Config{Tune: func(p *cluster.Parts) { p.Store.Quota = quota }}}
	servertest.Run(t, servertest.Config{Cluster: local}, func(t *testing.T, c *servertest.Cluster) {
		const role = accessRBAC + "clusterroles/system:auth-delegator"
		c.Do("POST", accessMaps, "{metadata: {name: large}, data: {a: "+strings.Repeat("a", 600<<10)+"}}")
		c.Do("DELETE", role, "")
		quota = 400 << 10

		for range 2 { // the second start finds the quota in effect
			c.Node("n1").Close()
			rowsMust(c.Start("n1"))
			time.Sleep(10 * time.Second)
		}

		again := servertest.Serve(t, c.Node("n1"), nil)
		again.Refused(507, "quota", "POST", accessMaps, "metadata: {name: a}")
		again = withBearer(again, rowsMust(again.Server.Token(t.Context(),
			apiserver.User{Name: "ann", Groups: []string{"system:masters"}}, time.Hour)))
		again.Get(accessMaps)
		again.Do("DELETE", accessMaps+"/large", "")
		again.Await(role, "kind", "ClusterRole")
	})
}

func TestServerStartsWithoutAnAddressForItsService(t *testing.T) {
	var cfg servertest.Config
	cfg.Cluster.Node.PodNetwork.Services = []netip.Prefix{netip.MustParsePrefix("127.96.0.0/29")}
	cfg.Server = func(cfg *apiserver.Config) {
		for i := range 8 { // the last ones find no address
			_, _, _ = cfg.Node.Apply(context.Background(), fmt.Appendf(nil,
				`{"apiVersion":"v1","kind":"Service","metadata":{"name":"s%d"},"spec":{"ports":[{"port":80}]}}`, i))
		}
	}

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		const services = "/api/v1/namespaces/default/services/"
		c.Refused(404, "", "GET", services+"kubernetes", "")
		c.Get(accessRBAC + "clusterroles/view")
		c.Do("DELETE", services+"s0", "")
		c.Await(services+"kubernetes", "kind", "Service")
	})
}
