package membership

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
)

func TestSubscriptionSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		closed := errors.New("closed")
		b := subscriptionSet{}
		var mu sync.Mutex // guards the variables below

		got := map[string][]Message{}
		ends := map[string]error{}
		read := func(ctx context.Context, name, topic string, first func()) {
			for m, err := range b.subscribeToTopic(ctx, topic) {
				mu.Lock()
				if err != nil {
					ends[name] = err
					mu.Unlock()
					return
				}

				got[name] = append(got[name], m)
				n := len(got[name])
				mu.Unlock()

				if n == 1 {
					first()
				}
			}
		}

		ctx, cancel := context.WithCancel(t.Context())
		stuck := make(chan struct{})
		go read(t.Context(), "quick", "x", func() {})
		synctest.Wait()
		b.deliverToTopic(Message{Topic: "x"})
		synctest.Wait()
		go read(t.Context(), "stuck", "x", func() { <-stuck })
		synctest.Wait()
		go read(ctx, "other", "y", func() {})
		synctest.Wait()

		for i := range maxSubscriberBacklog + 3 {
			b.deliverToTopic(Message{Topic: "x"})
			if i%100 == 0 {
				synctest.Wait()
			}
		}

		b.deliverToTopic(Message{Topic: "y"})
		synctest.Wait()
		cancel()
		close(stuck)
		synctest.Wait()
		b.endSubscriptions(closed)
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()

		if len(got["quick"]) != maxSubscriberBacklog+4 || !errors.Is(ends["quick"], closed) {
			t.Errorf("the quick one has %d, %v", len(got["quick"]), ends["quick"])
		}
		if !errors.Is(ends["stuck"], ErrBehind) {
			t.Errorf("the stuck one has %d, %v", len(got["stuck"]), ends["stuck"])
		}
		if len(got["other"]) != 1 || !errors.Is(ends["other"], context.Canceled) {
			t.Errorf("the other has %v, %v", got["other"], ends["other"])
		}
		mu.Unlock()

		read(t.Context(), "late", "x", func() {})
		mu.Lock()
		if !errors.Is(ends["late"], closed) || len(b.subscribers) != 0 {
			t.Errorf("after Close: %v, %d readers", ends["late"], len(b.subscribers))
		}
	})
}
