package client_test

import (
	"sync"
	"testing"
	"time"
)

func TestObserveGoesOnWithAnotherServer(t *testing.T) {
	for _, lose := range []func(*lab, string){
		func(l *lab, server string) { l.Kill(server) },
		func(l *lab, server string) {
			for _, other := range l.othersThan(server) {
				l.Cut(server, other)
				l.Cut(other, server)
			}
		},
	} {
		inLab(t, 3, func(l *lab) {
			server := l.followerName()
			c, held := l.connectTo(server), must(l.Leader().Campaign(l.ctx, "e", []byte("a")))

			var changing sync.WaitGroup
			defer changing.Wait()
			changing.Go(func() {
				time.Sleep(time.Second)
				lose(l, server)
				l.expectError("Proclaim", held.Proclaim(l.ctx, []byte("b")), nil)
			})

			seen := ""
			for leader, err := range c.Observe(l.within(20*time.Second), "e") {
				l.check(err)
				seen += string(leader.Value)
				if seen == "ab" {
					break
				}
			}
		})
	}
}
