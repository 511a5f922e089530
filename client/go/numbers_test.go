package anabranch

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestDecodeRefusesToRoundANumber(t *testing.T) {
	const id, amount = "1234567890123456789", "1.234567890123456789"
	for _, c := range []struct {
		text      string
		into      any
		isRefused bool
	}{
		{id, new(float64), true},
		{amount, new(float64), true},
		{amount, new(float32), true},
		{"-1E-400", new(float64), true},
		{`{"a":[1.2345678901234567,` + amount + `]}`, new(struct{ A []float64 }), true},
		{id, new(int64), false},
		{`{"id":1000000000000000001,"note":"\"\\"}`, &struct{ ID, Count int64 }{Count: 1}, false},
		{amount, new(json.Number), false},
		{amount, new(any), false},
		{"[0.1,4.99,1e3,50.00,0.30000000000000004,5e-324,1.50000000000000000000]", new([]float64), false},
		{`{"a":1.2345678901234567,"unread":` + amount + `}`, new(struct{ A float64 }), false},
	} {
		for _, err := range []error{Event{Payload: []byte(c.text)}.Decode(c.into), Aggregate{Value: []byte(c.text)}.Decode(c.into)} {
			if (err != nil) != c.isRefused || err != nil && !strings.Contains(err.Error(), "json.Number") {
				t.Errorf("%s into %T: got %v", c.text, c.into, err)
			}
		}
	}
}
