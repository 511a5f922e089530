package anabranch.client;

import com.google.protobuf.ByteString;

/**
 * Event that a consumer of a group has to handle.
 *
 * @param event the event
 * @param attempt number of the attempt, from 1
 * @param group name of the group
 * @param receipt right to acknowledge the event
 */
public record Delivery(Event event, int attempt, String group, ByteString receipt) {}
