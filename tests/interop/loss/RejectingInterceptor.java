import org.apache.activemq.artemis.protocol.amqp.broker.AMQPMessage;
import org.apache.activemq.artemis.protocol.amqp.broker.AmqpInterceptor;
import org.apache.activemq.artemis.spi.core.protocol.RemotingConnection;

/** Rejects messages that have the property `invalid`, as a site's own validation would. */
public final class RejectingInterceptor implements AmqpInterceptor {
    @Override
    public boolean intercept(AMQPMessage message, RemotingConnection connection) {
        return !message.containsProperty("invalid");
    }
}
