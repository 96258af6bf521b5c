package nodelink

import (
	"bytes"
	"io"
	"net/http"
	"testing"
)

// A worker's answer becomes that of the API's proxy.
func FuzzReadAnswer(f *testing.F) {
	f.Add([]byte(`{"code":200,"size":2}` + "\nok and more"))
	f.Add([]byte(`{"code":302,"size":0}` + "\n"))
	f.Add([]byte(`{"code":101,"size":0}` + "\n"))
	f.Add([]byte(`{"code":200,"size":-1}` + "\n"))
	f.Add([]byte(`{"code":200,"size":999999999999}` + "\n"))
	f.Add(bytes.Repeat([]byte(" "), 2*maxAnswerBytes))

	f.Fuzz(func(t *testing.T, data []byte) {
		a, body, err := readAnswer(bytes.NewReader(data))
		if err != nil {
			return
		}

		size, _ := io.Copy(io.Discard, body)
		if size > a.Size || a.Size > maxBodyBytes || a.Code != http.StatusOK && a.Code/100 != 4 && a.Code/100 != 5 {
			t.Errorf("%+v is accepted, with %d bytes", a, size)
		}
	})
}
