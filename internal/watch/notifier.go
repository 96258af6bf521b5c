package watch

// Notifier delivers events to a callback in order, on its own goroutine and without blocking the sender. A nil Notifier
// discards all events.
type Notifier[T any] struct {
	call    func(T)
	queue   chan T
	closing chan struct{} // closed by Close
	done    chan struct{} // closed after the last call
}

// NewNotifier starts a Notifier that queues up to capacity events for f. It returns nil if f is nil.
func NewNotifier[T any](f func(T), capacity int) *Notifier[T] {
	if f == nil {
		return nil
	}
	t := &Notifier[T]{call: f, queue: make(chan T, capacity), closing: make(chan struct{}), done: make(chan struct{})}
	go t.deliverQueued() // Close waits for it
	return t
}

// Send queues an event. If the queue is full, the oldest event is dropped.
func (t *Notifier[T]) Send(x T) {
	for t != nil {
		select {
		case t.queue <- x:
			return
		default:
		}
		select {
		case <-t.queue:
		default:
		}
	}
}

// Close waits until all queued events have been delivered. Events that are sent later are discarded.
func (t *Notifier[T]) Close() {
	if t != nil {
		close(t.closing)
		<-t.done
	}
}

func (t *Notifier[T]) deliverQueued() {
	defer close(t.done)
	for {
		select {
		case x := <-t.queue:
			t.call(x)
			continue
		case <-t.closing:
		}

		select {
		case x := <-t.queue:
			t.call(x)
		default:
			return
		}
	}
}
