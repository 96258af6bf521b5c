package membership

import (
	"context"
	"fmt"
	"iter"
	"sync"

	"github.com/clusterparts/clusterparts/internal/chans"
)

// maxSubscriberBacklog is how far a subscriber may fall behind before it ends with ErrBehind.
const maxSubscriberBacklog = 4096

// maxOfferedBytes bounds the data that offerToTopic queues for a subscriber.
const maxOfferedBytes = 16 << 20

// subscriptionSet delivers messages to the subscribers of their topic. It is safe for concurrent use, and never waits
// for a subscriber.
type subscriptionSet struct {
	mu          sync.Mutex
	closed      error
	subscribers map[string]map[*subscriber]struct{}
}

type subscriber struct {
	wake chan struct{}

	// Guarded by subscriptionSet.mu.
	backlog []Message
	offered int // bytes in backlog from offerToTopic
	err     error
}

func (sub *subscriber) wakeUp() { chans.Signal(sub.wake) }

// deliverToTopic queues a message for each subscriber of its topic.
func (s *subscriptionSet) deliverToTopic(m Message) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for sub := range s.subscribers[m.Topic] {
		if len(sub.backlog) >= maxSubscriberBacklog {
			sub.backlog, sub.err = nil, ErrBehind
		} else if sub.err == nil {
			sub.backlog = append(sub.backlog, m)
		}
		sub.wakeUp()
	}
}

// offerToTopic queues a message for all subscribers of its topic or for none. Its sender can retry, so a subscriber
// that is behind is not ended.
func (s *subscriptionSet) offerToTopic(m Message) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	subscribers := s.subscribers[m.Topic]
	if len(subscribers) == 0 {
		return fmt.Errorf("no subscriber for topic %q", m.Topic)
	}

	for sub := range subscribers {
		if sub.err != nil || len(sub.backlog) >= maxSubscriberBacklog || sub.offered >= maxOfferedBytes {
			return ErrBehind
		}
	}

	for sub := range subscribers {
		sub.backlog, sub.offered = append(sub.backlog, m), sub.offered+len(m.Data)
		sub.wakeUp()
	}

	return nil
}

// subscribeToTopic implements [Members.Subscribe].
func (s *subscriptionSet) subscribeToTopic(ctx context.Context, topic string) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		sub := &subscriber{wake: make(chan struct{}, 1)}
		s.mu.Lock()
		sub.err = s.closed
		if s.subscribers == nil {
			s.subscribers = map[string]map[*subscriber]struct{}{}
		}
		if s.subscribers[topic] == nil {
			s.subscribers[topic] = map[*subscriber]struct{}{}
		}

		s.subscribers[topic][sub] = struct{}{}
		s.mu.Unlock()
		defer s.removeSubscriber(topic, sub)

		var none Message
		for {
			s.mu.Lock()
			ms, fault := sub.backlog, sub.err
			sub.backlog, sub.offered = nil, 0
			s.mu.Unlock()

			for _, m := range ms {
				if ctx.Err() != nil {
					break
				}
				if !yield(m, nil) {
					return
				}
			}

			if err := ctx.Err(); err != nil {
				fault = err
			}

			if fault != nil {
				yield(none, fault)
				return
			}

			select {
			case <-sub.wake:
			case <-ctx.Done():
			}
		}
	}
}

func (s *subscriptionSet) removeSubscriber(topic string, sub *subscriber) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.subscribers[topic], sub)
	if len(s.subscribers[topic]) == 0 {
		delete(s.subscribers, topic)
	}
}

// endSubscriptions ends all current and future subscriptions with err, after their queued messages.
func (s *subscriptionSet) endSubscriptions(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = err
	for _, rs := range s.subscribers {
		for sub := range rs {
			sub.err = err
			sub.wakeUp()
		}
	}
}
