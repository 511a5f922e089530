package anabranch

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	pb "anabranch.example/anabranch/anabranchv1"
)

// tagPrefix begins the keys of the metadata that are tags. Their values are empty.
const tagPrefix = "$tag:"

// NewEvent is an event to append.
type NewEvent struct {
	Stream string
	Type   string
	// Data, unless it is nil, is encoded as JSON and becomes the payload.
	Data any
	// Payload has the bytes of an event without Data.
	Payload  []byte
	Metadata map[string]string
	// Tags are names by which queries find the event.
	Tags []string
	// ID, unless it is zero, makes a second append of this event return the first result. A UUID fits.
	// See [AppendOptions.FirstSentAgo].
	ID [16]byte

	problem error
}

// Event is an event that was read.
type Event struct {
	Stream   string
	Type     string
	Payload  []byte
	Metadata map[string]string
	// ID and Dot are the same in every region.
	ID  [16]byte
	Dot Dot
	// Time is the time of the event's HLC timestamp.
	Time time.Time
	// Revision is the place in the stream, from 0, in the region that was read.
	Revision uint64
	// Position is the place in the order that was read.
	Position uint64

	hasLost bool
}

// Dot is the identity of an event: its number among the events of its origin.
type Dot struct {
	Origin Origin
	Seq    uint64
}

// Origin is the shard of a region that has written an event. A region that is rebuilt gets a new incarnation.
type Origin struct {
	Region      string
	Incarnation [16]byte
	Shard       uint32
}

// Tags returns the tags of the event, sorted.
func (e Event) Tags() []string {
	var tags []string
	for key, value := range e.Metadata {
		if tag, ok := strings.CutPrefix(key, tagPrefix); ok && value == "" {
			tags = append(tags, tag)
		}
	}
	slices.Sort(tags)
	return tags
}

// Decode parses the JSON payload into v. A number that goes into an interface value becomes a [json.Number], so it
// keeps every digit. Decode fails if a float would round a number of more than 15 digits, if the payload is withheld
// from the region, or if its subject is forgotten.
func (e Event) Decode(v any) error {
	if holders, ok := e.Metadata["$withheld"]; ok && e.Type == "$withheld" {
		return fmt.Errorf("anabranch: this region does not hold the payloads of %s; ask one of their holders: %s", e.Stream, holders)
	}
	var err error
	if _, ok := e.Metadata["$forgotten"]; ok {
		err = errors.New("the payload is forgotten")
	} else if err = decodeJSON(e.Payload, v); err == nil {
		return nil
	}
	return fmt.Errorf("anabranch: decode %s at revision %d of %s: %w", e.Type, e.Revision, e.Stream, err)
}

// wire returns a copy of the event, because a retry key outlives the call.
func (e NewEvent) wire() (*pb.NewEvent, error) {
	if e.problem != nil {
		return nil, e.problem
	}
	wire := &pb.NewEvent{Stream: e.Stream, Type: e.Type, Payload: bytes.Clone(e.Payload), Metadata: map[string]string{}}
	if e.Data != nil {
		if len(e.Payload) > 0 {
			return nil, invalid("an event of %s has both Data and Payload", e.Stream)
		}
		payload, err := encodeJSON(e.Data)
		if err != nil {
			return nil, invalid("encode an event of %s: %v", e.Stream, err)
		}
		wire.Payload, wire.Metadata["content-type"] = payload, "application/json"
	}
	maps.Copy(wire.Metadata, e.Metadata)
	for _, tag := range e.Tags {
		wire.Metadata[tagPrefix+tag] = ""
	}
	if e.ID != [16]byte{} {
		wire.Id = bytes.Clone(e.ID[:])
	}
	return wire, nil
}

func eventOf(wire *pb.RecordedEvent) Event {
	e := Event{
		Stream: wire.GetStream(), Type: wire.GetType(), Payload: wire.GetPayload(), Metadata: wire.GetMetadata(),
		Dot: dotOf(wire.GetDot()), Time: time.UnixMilli(int64(wire.GetUnixMs())), Revision: wire.GetRevision(),
		// A node sets only the position in the order that is read.
		Position: max(wire.GetPosition(), wire.GetGlobalPosition()),
		hasLost:  wire.GetConcurrency().GetStanding() == pb.ConflictStanding_CONFLICT_STANDING_LOST,
	}
	copy(e.ID[:], wire.GetId())
	return e
}

func dotOf(wire *pb.Dot) Dot {
	origin := wire.GetOrigin()
	dot := Dot{Origin{Region: origin.GetRegion(), Shard: origin.GetShard()}, wire.GetSeq()}
	copy(dot.Origin.Incarnation[:], origin.GetIncarnation())
	return dot
}

func encodeJSON(v any) ([]byte, error) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(v)
	return bytes.TrimSuffix(text.Bytes(), []byte("\n")), err
}

func decodeJSON(text []byte, v any) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(v); err != nil {
		return err
	}
	if _, err := decoder.Token(); err != io.EOF {
		return errors.New("there is more after the JSON value")
	}
	return checkDigits(text, v)
}
