// Package chans wakes goroutines through channels.
package chans

// Signal makes a channel with a capacity of one ready to receive. It never blocks: signals that arrive before the
// receiver looks count as one.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
