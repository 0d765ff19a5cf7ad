import javax.jms.Message;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;

/**
 * Artemis's core client. Arguments: tcp:// URL, then one of
 *   subscribe TOPIC NAME   creates a shared durable subscription and publishes one message
 *   reply QUEUE            answers one request twice: by its message ID, then by its correlation ID
 */
public class CorePeer {
    public static void main(String[] arguments) throws Exception {
        try (var context = new ActiveMQConnectionFactory(arguments[0]).createContext()) {
            if (arguments[1].equals("subscribe")) {
                var topic = context.createTopic(arguments[2]);
                context.createSharedDurableConsumer(topic, arguments[3]).close();
                context.createProducer().send(topic, "waiting");
            } else {
                Message request = context.createConsumer(context.createQueue(arguments[2])).receive(60_000);
                var producer = context.createProducer();
                producer.setJMSCorrelationID(request.getJMSMessageID()).send(request.getJMSReplyTo(), "message ID");
                producer.setJMSCorrelationID(request.getJMSCorrelationID());
                producer.send(request.getJMSReplyTo(), "correlation ID");
            }
        }
    }
}
