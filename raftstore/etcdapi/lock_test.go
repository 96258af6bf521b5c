package etcdapi_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

func TestLockIsHeldInTurn(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		s := l.serve("n0", etcdapi.Config{RequestTimeout: time.Second})
		c := l.dial(s, nil)
		lock := func(ctx context.Context, lease int64) chan string {
			must(c.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{ID: lease, TTL: 600}))
			answer := make(chan string, 1)
			go func() {
				defer close(answer)
				response, err := l.request(ctx, s.Addr(), "/v3/lock/lock",
					"", fmt.Sprintf(`{"name":"YQ==","lease":%d}`, lease))
				if err == nil {
					defer response.Body.Close()
					answer <- string(must(io.ReadAll(response.Body)))
				}
			}()

			time.Sleep(2 * time.Second)
			return answer
		}

		expectQueue := func(want string) {
			l.Helper()
			time.Sleep(time.Second)
			got := ""
			for _, kv := range must(c.Range(l.ctx, &pb.RangeRequest{Key: []byte("a/"), RangeEnd: []byte("a0")})).Kvs {
				got += string(kv.Key) + " "
			}
			if got != want {
				l.Errorf("the queue is %q, want %q", got, want)
			}
		}

		impatient, giveUp := context.WithCancel(l.ctx)
		first, _, expired, last := lock(l.ctx, 10), lock(impatient, 11), lock(l.ctx, 12), lock(l.ctx, 13)
		expectQueue("a/a a/b a/c a/d ")
		giveUp()
		must(c.LeaseRevoke(l.ctx, &pb.LeaseRevokeRequest{ID: 12}))
		expectQueue("a/a a/d ")
		if !strings.Contains(<-first, `"key":"YS9h"`) || len(last) > 0 {
			l.Error("the first does not hold the lock alone")
		}

		l.expectAnswer(s.Addr(), "/v3/lock/unlock", "", `{"key":"YS9h"}`, `^200 `)
		a, b := <-expired, <-last
		if !strings.Contains(a, "session is expired") || !strings.Contains(b, `"key":"YS9k"`) {
			l.Error(a, b)
		}

		waiting, began := lock(l.ctx, 14), time.Now()
		s.Shutdown(l.ctx)
		if time.Since(began) > time.Second {
			l.Error("Shutdown has waited for the lock")
		}
		<-waiting
		c = l.connectTo("n0")
		expectQueue("a/d a/e ") // its client keeps its place
	})
}

func TestElectionIsObserved(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		s := l.serve("n0", etcdapi.Config{})
		const name = `{"name":"Yg=="}`
		l.expectAnswer(s.Addr(), "/v3/election/leader", "", name, `election: no leader`)
		leader := l.expectAnswer(s.Addr(), "/v3/election/campaign", "", `{"name":"Yg==","value":"MQ=="}`,
			`"leader":{[^}]*}`)[0]
		observed := must(l.request(l.ctx, s.Addr(), "/v3/election/observe", "", name))
		defer observed.Body.Close()

		elected := make(chan []string)
		go func() {
			elected <- l.expectAnswer(s.Addr(), "/v3/election/campaign", "", `{"name":"Yg==","value":"Mw=="}`, `^200 `)
		}()

		time.Sleep(time.Second)
		l.expectAnswer(s.Addr(), "/v3/election/proclaim", "", `{`+leader+`,"value":"Mg=="}`, `^200 `)
		l.expectAnswer(s.Addr(), "/v3/election/leader", "", name, `"value":"Mg=="`)
		l.expectAnswer(s.Addr(), "/v3/election/resign", "", `{`+leader+`}`, `^200 `)
		<-elected
		l.expectAnswer(s.Addr(), "/v3/election/proclaim", "", `{`+leader+`}`, `election: not leader`)

		lines := bufio.NewScanner(observed.Body)
		for _, value := range []string{"MQ==", "Mg==", "Mw=="} {
			lines.Scan()
			if !strings.Contains(lines.Text(), `"value":"`+value) {
				l.Errorf("got %s, want %s", lines.Text(), value)
			}
		}
	})
}
