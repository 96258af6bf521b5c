package gateway

// frameScanner follows a stream of frames that each begin with a header of fixed size, without keeping their payload.
type frameScanner struct {
	header [9]byte // of the current frame
	filled int     // of header
	left   int64   // of the payload
}

// scanFrames takes the next bytes. ended, if it is not nil, gets the last byte of each frame.
func (s *frameScanner) scanFrames(
	p []byte, headerSize int, payloadSize func(header []byte) int64, ended func(last byte),
) {
	for len(p) > 0 {
		n := int(min(s.left, int64(len(p))))
		s.left -= int64(n)
		if n == 0 {
			n = copy(s.header[s.filled:headerSize], p)
			s.filled += n
			if s.filled == headerSize {
				s.filled, s.left = 0, payloadSize(s.header[:headerSize])
			}
		}

		if ended != nil && s.isBetweenFrames() {
			ended(p[n-1])
		}

		p = p[n:]
	}
}

func (s *frameScanner) isBetweenFrames() bool { return s.filled == 0 && s.left == 0 }
