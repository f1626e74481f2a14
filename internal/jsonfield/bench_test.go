package jsonfield

import (
	"fmt"
	"strings"
	"testing"
)

// BenchmarkRead shows that the time grows with the size, whatever a body consists of.
func BenchmarkRead(b *testing.B) {
	shapes := []struct{ name, element string }{
		{"chat", `{"role":"user","content":"` + strings.Repeat("What does this text say, and why? ", 14) + `\n"}`},
		{"schema", `{"name":"city","type":"string","required":true,"enum":["a","b"]}`},
		{"numbers", `0.0123456`},
		{"arrays", `[[]]`},
	}
	reader, _ := NewReader(nil, "model")

	for _, shape := range shapes {
		for _, size := range []int{2 << 10, 64 << 10, 4 << 20} {
			elements := strings.Repeat(shape.element+",", size/(len(shape.element)+1))
			body := []byte(`{"messages":[` + elements + `null],"temperature":0.7,"model":"large-2"}`)

			b.Run(fmt.Sprintf("%s/%dKiB", shape.name, size>>10), func(b *testing.B) {
				b.SetBytes(int64(len(body)))
				b.ReportAllocs()

				values := make(Values, 0, 1)
				for b.Loop() {
					if _, err := reader.Read(values, body); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
	}
}
