import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.URI;
import java.net.URLDecoder;
import java.nio.ByteBuffer;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.flink.shaded.netty4.io.netty.bootstrap.Bootstrap;
import org.apache.flink.shaded.netty4.io.netty.buffer.ByteBufUtil;
import org.apache.flink.shaded.netty4.io.netty.buffer.Unpooled;
import org.apache.flink.shaded.netty4.io.netty.channel.Channel;
import org.apache.flink.shaded.netty4.io.netty.channel.ChannelHandlerContext;
import org.apache.flink.shaded.netty4.io.netty.channel.ChannelInboundHandlerAdapter;
import org.apache.flink.shaded.netty4.io.netty.channel.ChannelOption;
import org.apache.flink.shaded.netty4.io.netty.channel.EventLoopGroup;
import org.apache.flink.shaded.netty4.io.netty.channel.SimpleChannelInboundHandler;
import org.apache.flink.shaded.netty4.io.netty.channel.nio.NioEventLoopGroup;
import org.apache.flink.shaded.netty4.io.netty.channel.socket.nio.NioSocketChannel;
import org.apache.flink.shaded.netty4.io.netty.handler.codec.http2.DefaultHttp2DataFrame;
import org.apache.flink.shaded.netty4.io.netty.handler.codec.http2.DefaultHttp2Headers;
import org.apache.flink.shaded.netty4.io.netty.handler.codec.http2.DefaultHttp2HeadersFrame;
import org.apache.flink.shaded.netty4.io.netty.handler.codec.http2.Http2DataFrame;
import org.apache.flink.shaded.netty4.io.netty.handler.codec.http2.Http2FrameCodecBuilder;
import org.apache.flink.shaded.netty4.io.netty.handler.codec.http2.Http2HeadersFrame;
import org.apache.flink.shaded.netty4.io.netty.handler.codec.http2.Http2MultiplexHandler;
import org.apache.flink.shaded.netty4.io.netty.handler.codec.http2.Http2StreamChannelBootstrap;

/**
 * A gRPC call with one request and many responses, without TLS. It takes the place of grpc-java.
 *
 * <p>It uses the Netty that Flink contains, because the JDK's client cannot begin with HTTP/2 on a plain connection.
 */
final class GrpcCall implements AutoCloseable {
    /** The longest wait for a connection, or for a sign of life on it. */
    private static final int SILENCE_MS = 10_000;
    /** The size of what precedes each message: one byte of flags, and four of length. */
    private static final int PREFIX_BYTES = 5;

    private final EventLoopGroup thread = new NioEventLoopGroup(1);
    /** The pieces of the response as `byte[]`, and then an `IOException` that says why the call ended. */
    private final BlockingQueue<Object> received = new LinkedBlockingQueue<>();
    private final Channel stream;
    private ByteBuffer piece = ByteBuffer.allocate(0);

    GrpcCall(URI method, byte[] request) throws IOException {
        try {
            stream = open(method);
        } catch (ExecutionException | InterruptedException error) {
            close();
            throw new IOException("cannot connect", error);
        }
        var headers = new DefaultHttp2Headers()
                .method("POST")
                .scheme("http")
                .authority(method.getAuthority())
                .path(method.getPath())
                .add("content-type", "application/grpc")
                .add("te", "trailers");
        var body = Unpooled.buffer().writeByte(0).writeInt(request.length).writeBytes(request);
        stream.write(new DefaultHttp2HeadersFrame(headers));
        stream.writeAndFlush(new DefaultHttp2DataFrame(body, true));
    }

    private Channel open(URI node) throws ExecutionException, InterruptedException {
        var connecting = new Bootstrap()
                .group(thread)
                .channel(NioSocketChannel.class)
                .option(ChannelOption.CONNECT_TIMEOUT_MILLIS, SILENCE_MS)
                .handler(Http2FrameCodecBuilder.forClient().build())
                .connect(node.getHost(), node.getPort());
        connecting.get();
        connecting.channel().pipeline().addLast(new Http2MultiplexHandler(new ChannelInboundHandlerAdapter()));
        // Without AUTO_READ, a slow job slows down the node instead of filling the queue.
        return new Http2StreamChannelBootstrap(connecting.channel())
                .option(ChannelOption.AUTO_READ, false)
                .handler(new Receiver())
                .open()
                .get();
    }

    /** Waits for the next response. Throws if the call has ended, or if the node is silent. */
    byte[] next() throws IOException {
        return read(ByteBuffer.wrap(read(PREFIX_BYTES)).getInt(1));
    }

    private byte[] read(int length) throws IOException {
        var bytes = ByteBuffer.allocate(length);
        while (bytes.hasRemaining()) {
            if (!piece.hasRemaining()) {
                piece = ByteBuffer.wrap(nextPiece());
            }
            int count = Math.min(bytes.remaining(), piece.remaining());
            piece.get(bytes.array(), bytes.position(), count);
            bytes.position(bytes.position() + count);
        }
        return bytes.array();
    }

    private byte[] nextPiece() throws IOException {
        if (received.isEmpty()) {
            stream.read();
        }
        try {
            var next = received.poll(SILENCE_MS, TimeUnit.MILLISECONDS);
            if (next instanceof byte[] bytes) {
                return bytes;
            }
            throw next == null ? new IOException("the node is silent") : (IOException) next;
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new IOException(error);
        }
    }

    @Override
    public void close() {
        thread.shutdownGracefully(0, 1, TimeUnit.SECONDS);
    }

    private final class Receiver extends SimpleChannelInboundHandler<Object> {
        @Override
        protected void channelRead0(ChannelHandlerContext context, Object frame) {
            if (frame instanceof Http2DataFrame data) {
                received.add(ByteBufUtil.getBytes(data.content()));
            } else if (frame instanceof Http2HeadersFrame last && last.isEndStream()) {
                var message = last.headers().get("grpc-message", "").toString();
                received.add(new IOException("the call ended: " + URLDecoder.decode(message, UTF_8)));
            } else {
                context.read();
            }
        }

        @Override
        public void channelInactive(ChannelHandlerContext context) {
            received.add(new IOException("the connection was closed"));
        }
    }
}
