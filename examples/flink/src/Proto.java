import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** A decoded Protobuf message, and functions that encode fields. It takes the place of generated classes. */
final class Proto {
    private final Map<Integer, Long> numbers = new HashMap<>();
    private final Map<Integer, List<byte[]>> strings = new HashMap<>();

    Proto(byte[] message) {
        var input = ByteBuffer.wrap(message);
        while (input.hasRemaining()) {
            int tag = (int) readVarint(input);
            switch (tag & 7) {
                case 0 -> numbers.put(tag >>> 3, readVarint(input));
                case 1 -> input.getLong();
                case 2 -> {
                    var bytes = new byte[(int) readVarint(input)];
                    input.get(bytes);
                    strings.computeIfAbsent(tag >>> 3, field -> new ArrayList<>()).add(bytes);
                }
                case 5 -> input.getInt();
                default -> throw new IllegalArgumentException("unknown wire type " + (tag & 7));
            }
        }
    }

    long number(int field) {
        return numbers.getOrDefault(field, 0L);
    }

    List<byte[]> repeated(int field) {
        return strings.getOrDefault(field, List.of());
    }

    byte[] bytes(int field) {
        return repeated(field).isEmpty() ? new byte[0] : repeated(field).get(0);
    }

    String text(int field) {
        return new String(bytes(field), UTF_8);
    }

    static byte[] number(int field, long value) {
        return join(varint(field << 3), varint(value));
    }

    static byte[] bytes(int field, byte[] value) {
        return join(varint(field << 3 | 2), varint(value.length), value);
    }

    static byte[] join(byte[]... parts) {
        var output = new ByteArrayOutputStream();
        List.of(parts).forEach(output::writeBytes);
        return output.toByteArray();
    }

    private static byte[] varint(long value) {
        var output = new ByteArrayOutputStream();
        for (; value >>> 7 != 0; value >>>= 7) {
            output.write((int) value | 0x80);
        }
        output.write((int) value);
        return output.toByteArray();
    }

    private static long readVarint(ByteBuffer input) {
        long value = 0;
        for (int shift = 0; ; shift += 7) {
            byte next = input.get();
            value |= (next & 0x7fL) << shift;
            if (next >= 0) {
                return value;
            }
        }
    }
}
