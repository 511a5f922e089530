package anabranch

import (
	"context"

	pb "anabranch.example/anabranch/anabranchv1"
)

// Save stores a cursor under a name, for all regions. It replaces an earlier one of that name.
func (c *Client) Save(ctx context.Context, name string, cursor []byte) error {
	if len(cursor) == 0 {
		return invalid("the cursor for the savepoint %s is empty", name)
	}
	request := &pb.SavepointRequest{Name: name, Cursor: cursor}
	return c.beginWrite(nil).call(ctx, pb.Groups_Savepoint_FullMethodName, request, &pb.SavepointResponse{})
}

// Savepoint returns the cursor that was saved under a name. If there is none, the error is [ErrInvalid].
func (c *Client) Savepoint(ctx context.Context, name string) ([]byte, error) {
	answer := &pb.SavepointResponse{}
	if err := c.begin(nil).call(ctx, pb.Groups_Savepoint_FullMethodName, &pb.SavepointRequest{Name: name}, answer); err != nil {
		return nil, err
	}
	return answer.Cursor, nil
}
