package chans

// IsClosed reports whether a channel on which nothing is ever sent has been closed.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
