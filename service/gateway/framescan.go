package gateway

// frameScanner follows a stream of gRPC messages, without keeping their payload.
type frameScanner struct {
	prefix [grpcPrefixSize]byte // of the current message
	filled int                  // of prefix
	left   int64                // of the payload
}

// scanFrames takes the next bytes.
func (s *frameScanner) scanFrames(p []byte) {
	for len(p) > 0 {
		n := int(min(s.left, int64(len(p))))
		s.left -= int64(n)
		if n == 0 {
			n = copy(s.prefix[s.filled:], p)
			s.filled += n
			if s.filled == grpcPrefixSize {
				s.filled, s.left = 0, grpcMessageSize(s.prefix[:])
			}
		}

		p = p[n:]
	}
}

func (s *frameScanner) isBetweenFrames() bool { return s.filled == 0 && s.left == 0 }
